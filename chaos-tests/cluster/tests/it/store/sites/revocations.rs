//! The merge withdraws the access that only the lost site has withdrawn, and grants nothing.

use cluster::secured::{CALM, Secured};
use cluster::sites::{ALPHA, BETA, expect_whole};
use cluster::{ask, wait};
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

    let [first, second] = ALPHA.names();
    cluster.restart(&[first]).await?;
    wait::until(CALM, || {
        cluster
            .refused_as("bob", "db list", Reason::RoleMissing)
            .or_else(|it| wait::not_yet(it.to_string()))
    })?;
    cluster.refused_as("eve", "db list", Reason::NameBlocked)?;

    // The second node's merge undoes no later decision.
    cluster.grant("bob=viewer")?;
    cluster.restart(&[second]).await?;
    BETA.wait_for_return(&cluster, ALPHA)?;
    expect_whole(&cluster)?;
    cluster.json_as("bob", "db list")?;
    cluster.refused_as("newcomer", "db list", Reason::RoleMissing)?;
    Ok(())
}
