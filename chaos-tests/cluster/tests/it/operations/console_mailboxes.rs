//! The console's search for mailboxes and messages, and `dagctl console`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console, Page};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask};
use dag_client::v1::{MoveMessagesRequest, UidSet};
use dag_client::{Delivery, Expunge};
use serde_json::Value;
use testkit::scratch::Scratch;

/// Searches, and fails unless the result has all of `wanted` and no part of a message's content.
fn search(browser: &Browser, term: &str, wanted: &[&str]) -> anyhow::Result<String> {
    let page = browser.submit("/mailboxes", &[("q", term), ("reason", "ticket 7")])?;
    let text = page.text().split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(page.status == 200, "{term}: {} {text}", page.status);
    ensure!(!page.body.contains("Confidential") && !page.body.contains("<i>"), "{}", page.body);
    for words in wanted {
        ensure!(text.contains(words), "{term}: \"{words}\" is missing: {text}");
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread")]
async fn support_finds_mail_also_without_a_majority_and_each_look_is_audited() -> anyhow::Result<()>
{
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("operator", "sam", "support")?;
    let console = Console::service(&cluster, "console-beta", "")?;
    let client = cluster.client_as("operator")?;
    let mail = |queue_id: &str, id: &str| Delivery {
        envelope_from: "bob@example.net".into(),
        ..Delivery::new(
            queue_id,
            [ANN],
            format!("Message-ID: <{id}>\r\nSubject: Confidential\r\n\r\nConfidential\r\n"),
        )
    };
    for (queue_id, id) in [("4QA", "invoice@mx"), ("<i>4QB", "notes@mx")] {
        ensure!(client.deliver(mail(queue_id, id)).await?.all_stored());
    }
    let folder_id = client.inbox(ANN).await?.folder_id;
    let moving = MoveMessagesRequest {
        folder_id: folder_id.clone(),
        uids: Some(UidSet::range(1, 1)),
        to_folder_id: client.create_folder(ANN, "", "<i>Invoices").await?.folder_id,
        ..MoveMessagesRequest::default()
    };
    client.move_messages(ANN, moving).await?;
    let uids = UidSet::range(2, 2);
    client.expunge(ANN, Expunge { folder_id, uids, ..Expunge::default() }).await?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--messages", "1"])?;
    ensure!(!client.deliver(mail("4QC", "late@mx")).await?.all_stored());

    let sam = console.sign_in("sam")?;
    sam.wait_for("/databases", "DB1")?;
    let moved = "Moved from INBOX to <i>Invoices";
    let all = [
        "at its quota",
        "DB1",
        "1 of 1",
        "Full",
        moved,
        "Deleted from INBOX",
        "OVER_QUOTA",
        "<i>4QB",
    ];
    search(&sam, " Ann <ANN@example.org>", &all)?;
    for term in ["<Invoice@mx>", "4QA"] {
        let text = search(&sam, term, &[ANN, "Delivered to INBOX", moved])?;
        ensure!(!text.contains("notes@mx"), "{text}");
    }
    search(&sam, "bob@example.net", &["with this sender", "invoice@mx", "notes@mx", "late@mx"])?;
    search(&sam, "ann+shop@example.org", &["has a tag", "at its quota", moved])?;
    search(&sam, "nobody@example.org", &["No mailbox has this address", "has no message"])?;
    search(&sam, "\"><i>@ @", &["Nothing found"])?;
    for term in ["", "<>", &"x".repeat(2_000)] {
        ensure!(sam.post("/mailboxes", &[("q", term)])?.status == 400, "{term}");
    }
    // The result has an address without the term, to which only its author can return.
    let sent = sam.post("/mailboxes", &[("q", ANN), ("reason", "ticket 7")])?;
    let result = sent.location().context("a search leads to its result")?;
    ensure!(!result.contains("example"), "{result}");
    for _visit in 0..2 {
        ensure!(sam.open(result)?.text().contains(moved));
    }
    let foreign = console.sign_in("operator")?.open(result)?;
    ensure!(foreign.status == 410 && !foreign.body.contains(ANN), "{}", foreign.text());
    for action in ["view mailbox", "trace mail"] {
        let is_sams =
            |it: &Value| it["who"] == "sam via console-beta" && it["reason"] == "ticket 7";
        ask::eventually(action, CALM, || Ok(cluster.events(action, 1)?.iter().any(is_sams)))?;
    }

    ask::expect_equal(&cluster, "DB1", 3)?;
    let left = ask::passive(&cluster, "DB1")?;
    let others: Vec<String> = cluster.names().into_iter().filter(|it| *it != left).collect();
    cluster.kill_all(&others)?;
    ask::eventually("no service", CALM, || Ok(search(&sam, ANN, &[])?.contains("No service")))?;
    search(&sam, ANN, &["Possibly stale", &format!("DB1 on {left}"), "1 of 1", moved])?;
    let text = search(&sam, "nobody@example.org", &["This mailbox may exist", "Possibly stale"])?;
    ensure!(!text.contains("No mailbox") && !text.contains("30 days"), "{text}");

    cluster.kill(&left)?;
    let is_refused = || Ok(sam.submit("/mailboxes", &[("q", ANN)])?.status == 503);
    ask::eventually("a refusal", CALM, is_refused)?;
    ensure!(!console.log().contains("@example"), "{}", console.log());
    Ok(())
}

/// The hidden fields of the form with this ID.
fn hidden(body: &str, id: &str) -> Vec<(String, String)> {
    let form = body.split(&format!("<form id=\"{id}\"")).nth(1).unwrap_or_default();
    let fields = form.split("</form>").next().unwrap_or_default().split("<input type=\"hidden\" ");
    let field = |text: &str| {
        let parts: Vec<&str> = text.split('"').collect();
        (parts[1].to_owned(), parts[3].replace("&#60;", "<").replace("&#62;", ">"))
    };
    fields.skip(1).map(field).collect()
}

fn send(
    browser: &Browser,
    route: &str,
    form: &[(String, String)],
    typed: (&str, &str),
) -> anyhow::Result<Page> {
    let fields = form.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    browser.submit(route, &Vec::from_iter(fields.chain([typed])))
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_changed_and_messages_recovered_once_and_only_with_a_grant() -> anyhow::Result<()>
{
    const BOB: &str = "bob@example.org";
    const PASSWORD: &str = "a long password";
    const CHANGE: &str = "/mailboxes/change";
    let cluster = Secured::single("").await?;
    cluster.dagctl(["domain", "add", "example.org"])?;
    cluster.admit("operator", "pat", "provisioner")?;
    cluster.admit("operator", "sam", "support,recoverer")?;
    let console = Console::service(&cluster, "console-beta", "")?;
    let (pat, sam) = (console.sign_in("pat")?, console.sign_in("sam")?);
    pat.wait_for("/databases", "DB1")?;
    ensure!(pat.post(CHANGE, &[])?.code() == Some("console-role-missing"));
    cluster.grant("console-beta=provisioner,recoverer")?;
    pat.wait_for("/mailboxes", "New user")?;

    let change = |action: &str, value: &str, wanted: &str| {
        let page = pat.submit("/mailboxes", &[("q", BOB)])?;
        let plan = send(&pat, CHANGE, &hidden(&page.body, action), ("value", value))?;
        ensure!(plan.status == 200 && !plan.body.contains(PASSWORD), "{action}: {}", plan.text());
        let approved = hidden(&plan.body, "apply");
        let done = send(&pat, CHANGE, &approved, ("reason", "ticket 7"))?.text();
        ensure!(done.contains("Done.") && done.contains(wanted), "{action}: {done}");
        Ok(approved)
    };
    change("add", PASSWORD, "Served")?;
    let disabling = change("disable", "", "Login disabled")?;
    ensure!(
        ask::json(&cluster, &format!("user show {BOB}"))?["service"]["summary"] == "Login disabled"
    );
    change("enable", "", "Served")?;
    let quota = change("quota", " 5GiB ", "of 5")?;
    let alias = change("add-alias", "robert@example.org", "robert@example.org")?;
    let page = pat.submit("/mailboxes", &[("q", BOB)])?.body;
    for (action, value) in [("add-alias", "*@example.org"), ("remove-alias", ANN)] {
        ensure!(
            send(&pat, CHANGE, &hidden(&page, action), ("value", value))?.status == 400,
            "{action}"
        );
    }
    let plan = send(&pat, CHANGE, &hidden(&page, "quota"), ("value", "1GB"))?;
    cluster.dagctl(["mailbox", "set-quota", BOB, "--storage", "2GB"])?;
    let outdated = send(&pat, CHANGE, &hidden(&plan.body, "apply"), ("reason", "late"))?;
    ensure!(outdated.code() == Some("changed-meanwhile"), "{}", outdated.text());
    let forwarding = change("forward", "Ann <ann@example.org>, x@example.net", "Forwarded away")?;
    for applied in [disabling, quota, alias, forwarding] {
        let page = send(&pat, CHANGE, &applied, ("reason", "again"))?;
        ensure!(page.code() == Some("plan-used"), "{}", page.text());
    }
    search(&sam, "example.org", &[BOB, "Forwarded away", "x@example.net"])?;
    change("forward", "", "Served")?;
    change("remove-alias", "robert@example.org", "loses the alias")?;
    let events = ask::json(&cluster, "events")?.to_string();
    ensure!(
        events.contains("pat via console-beta") && !(events + &console.log()).contains(PASSWORD)
    );

    cluster.dagctl(["mailbox", "set-quota", BOB, "--retention-days", "7"])?;
    let client = cluster.client_as("operator")?;
    let mail = Delivery::new("4QA", [BOB], "Subject: Confidential\r\n\r\nConfidential\r\n");
    ensure!(client.deliver(mail).await?.all_stored());
    let (folder_id, uids) = (client.inbox(BOB).await?.folder_id, UidSet::range(1, 1));
    client.expunge(BOB, Expunge { folder_id, uids, ..Expunge::default() }).await?;
    search(&sam, BOB, &["Deleted messages", "Recover…"])?;
    let body = sam.submit("/mailboxes", &[("q", BOB)])?.body;
    let item = body.split("name=\"items\" value=\"").nth(1).and_then(|it| it.split('"').next());
    let fields = [("address", BOB), ("items", item.context("an item")?)];
    let approved = hidden(&sam.submit("/mailboxes/recover", &fields)?.body, "apply");
    ensure!(client.inbox(BOB).await?.exists == 0);
    // A double click, and then the same form after a pause.
    for (pause, status) in [(0, 200), (0, 200), (3, 409)] {
        tokio::time::sleep(std::time::Duration::from_secs(pause)).await;
        let page = send(&sam, "/mailboxes/recover", &approved, ("reason", "ticket 8"))?;
        ensure!(page.status == status && client.inbox(BOB).await?.exists == 1, "{}", page.text());
    }
    ensure!(sam.get("/manual/runbooks/probe-failing.md")?.text().contains("PROBE_FAILING"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dagctl_starts_a_personal_console_and_gets_links_from_a_service() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.certify("operator", &["sam", "stranger"])?;
    cluster.grant("sam=support")?;

    let mut personal =
        cluster.command_as("sam", "console -o json").stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(personal.stdout.take().context("its output")?).read_line(&mut line)?;
    let fetch = || {
        let printed: Value = serde_json::from_str(&line)?;
        let url = printed["url"].as_str().and_then(|url| url.strip_prefix("http://"));
        let url = url.context("a link")?;
        let (address, path) = url.split_at(url.find('/').context("a path")?);
        testkit::http::get(address.parse()?, path)
    };
    let page = fetch();
    personal.kill()?;
    personal.wait()?;
    let (status, page) = page?;
    ensure!(status == 200 && page.contains("Sign in"), "{status}: {page}");

    let mut service = Console::service(&cluster, "console-beta", "")?;
    let command = format!("console --at {}", service.url());
    let link = cluster.json_as("sam", &command)?;
    let path = link["url"].as_str().and_then(|url| url.strip_prefix(&service.url()));
    let path = path.with_context(|| format!("{link}"))?;
    ensure!(link["name"] == "sam" && service.browser().post(path, &[])?.status == 303, "{link}");
    let refused = ask::within(cluster.command_as("stranger", &command), CALM)?;
    ensure!(refused.code == 1 && refused.words.contains("stranger"), "{refused:?}");
    service.kill();
    ensure!(ask::within(cluster.command_as("sam", &command), CALM)?.code == 6);
    Ok(())
}
