//! Nobody gains a mailbox, its mail or its rights as a side effect of a purge, a rename or a sync.

use std::time::Duration;

use anyhow::ensure;
use cluster::trial::client;
use cluster::{ANN, ask, setup};
use dag_client::Client;
use dag_client::v1::{
    FolderRights, GetFolderRightsRequest, RightsOperation, SetFolderRightsRequest,
};
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};

use super::users::{admits, run};

const CALM: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn an_address_is_not_an_identity() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    let mail = client(&cluster, CALM)?;
    ask::json(&cluster, &format!("user add {ANN} --generate"))?;
    a_reused_address_inherits_nothing(&cluster, &mail).await?;
    a_rename_breaks_no_list(&cluster)?;
    a_sync_lets_nobody_in(&cluster, &mail).await?;
    what_cannot_receive_mail_is_reported(&cluster)
}

fn says(cluster: &ScratchCluster, line: &str, text: &str) -> anyhow::Result<()> {
    run(cluster, line, "", 0, text).map(drop)
}

fn targets(cluster: &ScratchCluster, address: &str) -> anyhow::Result<Value> {
    Ok(ask::json(cluster, &format!("forward resolve {address}"))?["targets"].clone())
}

async fn a_reused_address_inherits_nothing(
    cluster: &ScratchCluster,
    mail: &Client,
) -> anyhow::Result<()> {
    const CAT: &str = "cat@example.org";
    let add = || -> anyhow::Result<String> {
        let added = ask::json(cluster, &format!("user add {CAT} --generate"))?;
        Ok(added["mailbox_id"].as_str().unwrap_or_default().to_owned())
    };
    let former = add()?;
    ask::json(cluster, &format!("forward add {CAT} {CAT} cat@private.example"))?;
    ask::json(cluster, &format!("forward add board@example.org {CAT} {ANN}"))?;
    let shown = ask::json(cluster, &format!("user show {CAT}"))?;
    ensure!(
        ask::column(&shown["forwards"], "source") == json!(["board@example.org", CAT]),
        "{shown:#}"
    );
    let inbox = mail.inbox(ANN).await?.folder_id;
    let rights_of = async |identifier: &str| {
        let request = GetFolderRightsRequest { folder_id: inbox.clone(), ..Default::default() };
        let found = mail.acting_as([identifier.to_owned()]).folder_rights(ANN, request).await;
        found.map(|it| it.actor_rights).map_err(|it| it.problem().map(|it| it.reason.as_str()))
    };
    for identifier in [CAT, &former] {
        let grant = SetFolderRightsRequest {
            folder_id: inbox.clone(),
            entry: Some(FolderRights { identifier: identifier.into(), rights: "lr".into() }),
            operation: RightsOperation::Add.into(),
            ..Default::default()
        };
        mail.set_folder_rights(ANN, grant).await?;
        ensure!(rights_of(identifier).await == Ok("lr".into()));
    }

    ask::json(cluster, &format!("mailbox delete {CAT}"))?;
    run(cluster, &format!("mailbox purge {CAT}"), "", 10, "cat@private.example would be changed")?;
    says(cluster, &format!("mailbox purge {CAT} --apply"), "cat@private.example was removed")?;
    let next = add()?;
    ensure!(targets(cluster, CAT)? == json!([CAT]));
    ensure!(targets(cluster, "board@example.org")? == json!([ANN]));
    ensure!(rights_of(&next).await == Err(Some("FOLDER_NOT_FOUND")));
    ensure!(rights_of(CAT).await == Err(Some("ACCESS_DENIED")));
    Ok(())
}

fn a_rename_breaks_no_list(cluster: &ScratchCluster) -> anyhow::Result<()> {
    ask::json(cluster, "user add dan@example.org --generate")?;
    ask::json(cluster, "forward add team@example.org dan@example.org")?;
    ask::json(cluster, "mailbox add-address dan@example.org daniel@example.org")?;
    let rename = "mailbox remove-address dan@example.org dan@example.org";
    says(cluster, rename, "team@example.org now goes to daniel@example.org")?;
    ensure!(targets(cluster, "team@example.org")? == json!(["daniel@example.org"]));
    ask::json(cluster, "mailbox add-address daniel@example.org d@example.org")?;
    says(
        cluster,
        "forward add daniel@example.org x@private.example",
        "does not cover d@example.org",
    )
}

async fn a_sync_lets_nobody_in(cluster: &ScratchCluster, mail: &Client) -> anyhow::Result<()> {
    const EVE: &str = "eve@example.org";
    let sync = |file: &str, code, text| {
        let file = format!("fay@example.org:{{PLAIN}}fay\n{file}");
        run(cluster, "user sync -", &file, code, text).map(drop)
    };
    sync("d@example.org:{PLAIN}intruder\n", 4, "is an alias of")?;
    ask::json(cluster, "mailbox create boss@example.org")?;
    ask::json(cluster, "mailbox add-address boss@example.org office@example.org")?;
    sync("office@example.org:{PLAIN}intruder\n", 1, "is an alias of")?;
    for address in ["daniel@example.org", "boss@example.org"] {
        ensure!(!admits(mail, address, "intruder").await?, "{address}");
    }

    let eve = "eve@example.org:{PLAIN}first\n";
    sync(eve, 0, "1 created")?;
    ask::json(cluster, &format!("user app-password add {EVE} phone"))?;
    for is_disabled_first in [true, false] {
        if !is_disabled_first {
            sync("", 0, "1 disabled")?;
        }
        ask::json(cluster, &format!("user disable {EVE}"))?;
        sync("", 0, "")?;
        sync(eve, 0, "Changed in Holdfast and kept")?;
        ensure!(!admits(mail, EVE, "first").await?, "{is_disabled_first}");
        ask::json(cluster, &format!("user enable {EVE}"))?;
    }
    sync("", 0, "1 disabled")?;
    let eve = "eve@example.org:{PLAIN}second\n";
    sync(eve, 0, "app passwords revoked")?;
    ensure!(admits(mail, EVE, "second").await?);
    ensure!(ask::json(cluster, &format!("user show {EVE}"))?["app_passwords"] == json!([]));

    let inactive = format!("{eve}pb@example.org:{{PLAIN}}pb:f\n");
    run(cluster, "user sync - --plan", &inactive, 10, "pb@example.org: disabled")?;
    sync(&format!("{inactive}c@bigmail.test:{{PLAIN}}c:f\n"), 0, "its domain is not hosted")?;
    ensure!(!admits(mail, "pb@example.org", "pb").await?);
    let active = format!("{inactive}c@bigmail.test:{{PLAIN}}c:t\n");
    run(cluster, "user sync - --no-new-domains --missing keep", &active, 1, "not hosted")?;
    ensure!(ask::json(cluster, "domain list")? == json!([{"domain": "example.org"}]));
    sync(&active, 0, "New hosted domains")?;
    sync(&inactive, 0, "1 disabled")
}

fn what_cannot_receive_mail_is_reported(cluster: &ScratchCluster) -> anyhow::Result<()> {
    says(cluster, "mailbox create x@other.test", "is not hosted")?;
    says(cluster, "mailbox add-address x@other.test y@other.test", "is not hosted")?;
    says(cluster, "user add wei\u{df}@example.org --generate", "up as weiss@example.org")?;
    ask::json(cluster, "forward add list@example.org gone@example.org")?;
    let advice = || -> anyhow::Result<Vec<String>> {
        let (_, shown) = ask::outcome(cluster, "lint")?;
        ensure!(shown["addresses_unchecked"].is_null(), "{shown:#}");
        let advice = ask::items(&shown["findings"]).filter(|it| it["allowed"] == true);
        Ok(advice.map(|it| format!("{} {}", it["code"], it["found"]).replace('"', "")).collect())
    };
    let mut expected = vec![
        "ADDRESS_UNREACHABLE x@other.test and y@other.test",
        "ADDRESS_UNREACHABLE wei\u{df}@example.org",
        "FORWARD_TARGET_MISSING gone@example.org in list@example.org",
        "ALIAS_NOT_FORWARDED d@example.org",
        "NO_POSTMASTER example.org",
        "DOMAIN_UNUSED bigmail.test",
    ];
    ensure!(advice()? == expected, "{:?}", advice()?);
    ask::json(cluster, "domain add bigmail.test")?;
    ask::json(cluster, &format!("forward add postmaster@example.org {ANN}"))?;
    expected.splice(4.., ["NO_POSTMASTER bigmail.test"]);
    ensure!(advice()? == expected, "{:?}", advice()?);
    Ok(())
}
