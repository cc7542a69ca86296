//! The merge withdraws the access that only the lost site has withdrawn, and grants nothing.

use anyhow::ensure;
use cluster::ask;
use cluster::secured::Secured;
use cluster::sites::{ALPHA, BETA, expect_whole};
use dag_api::Reason;
use testkit::scratch::Scratch;

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_applies_revocations_and_blocks() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("two-site")).await?;
    cluster.certify("operator", &["bob", "eve", "newcomer"])?;
    cluster.grant("bob=viewer eve=viewer")?;
    expect_whole(&cluster)?;

    cluster.kill_all(&BETA.names())?;
    for change in ["revoke bob", "block eve", "grant newcomer=viewer"] {
        ask::json(&cluster, &format!("access {change}"))?;
    }
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    BETA.activate(&cluster, "--lost alpha")?;
    for name in ["bob", "eve"] {
        cluster.json_as(name, "db list")?;
    }

    cluster.restart(&ALPHA.names()).await?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_whole(&cluster)?;
    cluster.refused_as("bob", "db list", Reason::RoleMissing)?;
    cluster.refused_as("eve", "db list", Reason::NameBlocked)?;
    let list = ask::json(&cluster, "site unmerged")?;
    let kinds = Vec::from_iter(ask::items(&list).map(|it| &it["kind"]));
    ensure!(kinds == ["dag-grant"], "{list:#}");
    Ok(())
}
