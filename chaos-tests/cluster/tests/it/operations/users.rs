//! `dagctl user`, `domain` and `forward`, and the sync from a file.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ANN, ask};
use credentials::Password;
use dag_client::Client;
use dag_client::v1::{ChangePasswordRequest, ResolveAddressRequest};
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::accounts::login;

const CALM: Duration = Duration::from_secs(120);
/// Of the password `pässword`.
const HASH: &str = "{SSHA}NCLGUDUW112Jf+RjM/HZcK7htGul4aYZ";

/// Runs a command with this standard input, and returns all its output. It must have this exit code and print this text.
pub fn run(
    cluster: &ScratchCluster,
    line: &str,
    input: &str,
    code: i32,
    text: &str,
) -> anyhow::Result<String> {
    let mut command = cluster.command(line.split_whitespace());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    child.stdin.take().context("a pipe")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let words = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && words.contains(text),
        "dagctl {line}: expected {code} and \"{text}\", found {}: {words}",
        output.status
    );
    Ok(words)
}

/// Whether a gateway would accept the password.
pub async fn admits(client: &Client, user: &str, password: &str) -> anyhow::Result<bool> {
    let Some(account) = login(client, user).await?.filter(|it| !it.disabled) else {
        return Ok(false);
    };
    let apps = account.app_passwords.iter().map(|it| &it.hash);
    let mut hashes = apps.chain([&account.password_hash]).flat_map(|it| Password::parse(it, user));
    Ok(hashes.any(|hash| hash.matches(password.as_bytes())))
}

fn generated(cluster: &ScratchCluster, line: &str) -> anyhow::Result<String> {
    Ok(ask::json(cluster, line)?["password"].as_str().context("a password")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_domains_and_forwards_are_managed_by_hand() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    let run = |line: &str, input, code, text| run(&cluster, line, input, code, text).map(drop);
    run("user add ann@example.org --generate", "", 1, "dagctl db create")?;
    ask::json(&cluster, "db create DB1")?;
    let mail = client(&cluster, CALM)?;

    run("user add ann@example.org", "", 1, "--generate")?;
    run("user add ann@example.org", "short\n", 1, "at least 8")?;
    run("user add ann@example.org --hash-stdin", "$6$cut\n", 1, "incomplete")?;
    run("user add ann", "", 2, "not an email address")?;
    run("user add ann@example.org --generate --services imap,gopher", "", 1, "gopher")?;
    run("user add ann@example.org --plan", "", 10, "would be added")?;
    for list in ["user list", "mailbox list", "domain list"] {
        ensure!(ask::json(&cluster, list)? == json!([]), "{list}");
    }
    run("user add ann@example.org", "\u{feff}first pässword \r\n", 0, "example.org is now hosted")?;
    ensure!(admits(&mail, "ANN@example.org", "first pässword ").await?);
    deliver_one(&mail, "1", ANN, "Subject: 1\r\n\r\n").await?;
    run("user add Ann@example.org --generate", "", 4, "dagctl user passwd")?;
    run("user add ben@example.net --generate", "", 4, "--add-domain")?;
    run("user add ben@example.net --hash-stdin --add-domain", HASH, 0, "a new mailbox")?;
    ensure!(admits(&mail, "ben@example.net", "pässword").await?);

    let phone = generated(&cluster, "user app-password add ann@example.org phone")?;
    run("user app-password add ann@example.org phone", "", 4, "exists already")?;
    let second = generated(&cluster, "user passwd ann@example.org --generate")?;
    ensure!(admits(&mail, ANN, &second).await? && admits(&mail, ANN, &phone).await?);
    ensure!(!admits(&mail, ANN, "first pässword ").await?);
    run("user set ann@example.org --services IMAP --networks 192.0.2.0/24", "", 0, "changed")?;
    run("user set ann@example.org --services all", "", 0, "changed")?;
    let shown = ask::json(&cluster, "user show ann@example.org")?;
    ensure!(shown["services"] == json!([]) && shown["networks"] == json!(["192.0.2.0/24"]));
    ensure!(shown["app_passwords"][0]["name"] == "phone" && !shown.to_string().contains("ARGON"));
    run("user app-password remove ann@example.org phone", "", 0, "removed")?;
    ensure!(!admits(&mail, ANN, &phone).await?);
    run("user disable ann@example.org nobody@example.org", "", 4, "nobody@example.org was not")?;
    ensure!(!admits(&mail, ANN, &second).await?);
    run("user export", "", 0, "::::::nologin allow_nets=192.0.2.0/24\nben@example.net:{SSHA}")?;
    run("user enable ann@example.org", "", 0, "was enabled")?;
    ensure!(admits(&mail, ANN, &second).await?);

    run("forward add a@example.org b@example.org", "", 0, "b@example.org has no mailbox")?;
    run("forward add b@example.org a@example.org", "", 4, "loop")?;
    run("forward add a@example.org ann@example.org", "", 4, "")?;
    run("forward set a@example.org ben@example.net, x@example.com", "", 0, "was set")?;
    run("forward add @example.org ben@example.net", "", 0, "was set")?;
    run("forward resolve anybody@example.org", "", 0, "goes to ben@example.net")?;
    run("forward resolve ann@example.org", "", 0, "goes to its mailbox")?;
    run("forward add ann@example.org x@example.com --plan", "", 10, "to keep a copy")?;
    run("user add a@example.org --plan", "", 10, "receives no copy")?;
    run("user sync - --plan", "a@example.org:{PLAIN}x\n", 10, "receives no copy")?;
    run("forward remove @example.org", "", 0, "was removed")?;
    let forward =
        json!({"source": "a@example.org", "targets": ["ben@example.net", "x@example.com"]});
    ensure!(ask::json(&cluster, "forward list")? == json!([forward]));

    run("domain remove example.net", "", 4, "")?;
    run("user remove ann@example.org ben@example.net", "", 0, "The mail is kept")?;
    run("domain remove example.net", "", 0, "in example.net (addresses: 1)")?;
    ensure!(!admits(&mail, ANN, &second).await? && mail.inbox(ANN).await?.exists == 1);
    run("user add ann@example.org --generate", "", 0, "with its mailbox")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sync_resumes_guards_against_bad_files_and_keeps_later_passwords() -> anyhow::Result<()> {
    const USERS: usize = 3_000;
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::json(&cluster, "db create DB1 DB2")?;
    let mail = client(&cluster, CALM)?;
    let own = generated(&cluster, "user add own@example.org --generate")?;
    let mut file = format!("{ANN}:{{PLAIN}}from the file\n");
    (1..USERS).try_for_each(|number| writeln!(file, "u{number}@example.net:{HASH}"))?;
    let path = cluster.folder().join("users");
    fs::write(&path, &file)?;
    let sync = format!("user sync {}", path.display());
    ensure!(ask::plan(&cluster, &sync)?["created"] == USERS);
    ensure!(login(&mail, ANN).await?.is_none());

    // Both the command and a node are killed after the first request.
    let mut first = ask::begin(&cluster, &sync)?;
    let has_begun = || Ok(cluster.try_dagctl(["user", "show", ANN])?.status.success());
    ask::eventually("the sync has started", CALM, has_begun)?;
    first.kill().and(first.wait())?;
    let active = ask::active(&cluster, "DB1")?;
    cluster.kill(&active)?;
    let report = ask::json(&cluster, &format!("{sync} --timeout 120"))?;
    let count = |report: &Value, name: &str| report[name].as_u64().unwrap_or(0) as usize;
    ensure!(count(&report, "created") + count(&report, "unchanged") == USERS);
    ensure!(ask::json(&cluster, "mailbox list")?.as_array().map(Vec::len) == Some(USERS + 1));
    ensure!(admits(&mail, "u2999@example.net", "pässword").await?);
    deliver_one(&mail, "1", ANN, "Subject: 1\r\n\r\n").await?;

    let ann = login(&mail, ANN).await?.context("an account")?;
    let request = ChangePasswordRequest {
        mailbox_id: ann.mailbox_id,
        old_password_hash: ann.password_hash,
        new_password_hash: credentials::hash(b"from webmail").map_err(anyhow::Error::msg)?,
    };
    mail.change_password(request).await?;
    let run = |line: &str, input: &str, code, text| run(&cluster, line, input, code, text);
    let before = ask::json(&cluster, "user export")?;
    ensure!(!before.to_string().contains("from the file"), "clear text is stored");
    run(&sync, "", 0, "0 created, 0 updated, 0 disabled, 0 removed, 3000 unchanged")?;
    run(&format!("{sync} --plan"), "", 0, "ann@example.org: password")?;
    let half = &file[..=file[..file.len() / 2].rfind('\n').context("a line")?];
    for (input, check) in [
        ("", "not-empty"),
        ("email\tpassword\n", "not-empty"),
        (&file[..file.len() - 1], "complete-file"),
        (half, "mass-removal"),
        (&format!("{file}new@example.org:secret\n"), "line 3001"),
    ] {
        ensure!(!run("user sync -", input, 4, check)?.contains("secret"));
    }
    ensure!(ask::json(&cluster, "user export")? == before, "a sync has changed something");

    let without_ann = file.split_once('\n').context("a line")?.1;
    run("user sync -", without_ann, 0, "1 disabled")?;
    ensure!(!admits(&mail, ANN, "from webmail").await?);
    run(&sync, "", 0, "ann@example.org: enabled")?;
    ensure!(admits(&mail, ANN, "from webmail").await?);
    run("user sync -", &file.replace("the file", "the panel"), 0, "1 updated")?;
    ensure!(admits(&mail, ANN, "from the panel").await?);
    let one = format!("u1@example.net|{HASH}|t\n");
    run("user sync - --missing remove --max-removals 2999", &one, 0, "2999 removed")?;
    ensure!(login(&mail, ANN).await?.is_none() && mail.inbox(ANN).await?.exists == 1);
    ensure!(admits(&mail, "own@example.org", &own).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sync_carries_aliases_forwards_alias_domains_and_quotas() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    ask::json(&cluster, "db create DB1")?;
    let run = |line: &str, code, text| run(&cluster, line, "", code, text).map(drop);
    let folder = tempfile::tempdir()?;
    let sync = |lists: &[(&str, &str)]| {
        let users = format!("{ANN}|{HASH}\nbob@example.org|{HASH}\n");
        let mut line = "user sync".to_owned();
        for (option, rows) in [("", &*users)].iter().chain(lists) {
            let file = folder.path().join(format!("list{option}"));
            fs::write(&file, rows)?;
            write!(line, " {option} {}", file.display())?;
        }
        anyhow::Ok(line)
    };
    run("dag set --quota 1GB", 0, "")?;
    let line = sync(&[
        ("--aliases", "anna@example.org|ann@example.org\nb@example.org|bob@example.org\n"),
        ("--forwards", "team@example.org|anna@example.org,bob@example.org\n"),
        ("--alias-domains", "example.net|example.org\n"),
        ("--quotas", "ann@example.org|5MB\n"),
    ])?;
    run(&format!("{line} --plan"), 10, "alias domain @example.net: @example.org")?;
    run(&line, 0, "quota ann@example.org: 5000000")?;
    run(&format!("{line} --plan"), 0, "2 unchanged")?;
    run("forward resolve team@example.net", 0, "goes to anna@example.org, bob@example.org")?;
    run("forward resolve nobody@example.net", 0, "is rejected")?;
    let usage = ask::json(&cluster, "mailbox list --usage --domain example.org")?;
    ensure!(usage["domains"][0]["quota_bytes"] == json!(1_005_000_000), "{usage}");

    // The forward stays as its list has it, although its target moves to another mailbox.
    let moved = [
        ("--aliases", "anna@example.org|bob@example.org\nb@example.org|bob@example.org\n"),
        ("--forwards", "team@example.org|anna@example.org\n"),
    ];
    run(&sync(&moved)?, 0, "alias anna@example.org: bob@example.org")?;
    run("forward resolve team@example.net", 0, "goes to anna@example.org.")?;
    run(&sync(&[("--aliases", "")])?, 4, "2 of 2 aliases and forwards")?;
    run(&sync(&[("--forwards", "team@example.org|nobody\n")])?, 4, "forward list")?;
    run(&sync(&[("--quotas", "cat@example.org|1MB\n")])?, 1, "cat@example.org: quota")?;

    // A customer leaves, who had nothing but a forward.
    let team = "team@example.org|anna@example.org\n";
    run(&sync(&[("--forwards", &format!("{team}info@gone.example|x@example.com\n"))])?, 0, "gone")?;
    run(&sync(&[("--forwards", team)])?, 0, "info@gone.example")?;
    run("forward resolve info@gone.example", 0, "is rejected")?;
    // Another had a user, in a domain that was added by hand.
    run("domain add left.example", 0, "")?;
    let line = sync(&[("--forwards", &format!("{team}info@left.example|x@example.com\n"))])?;
    let users = fs::read_to_string(folder.path().join("list"))?;
    fs::write(folder.path().join("list"), format!("{users}kim@left.example|{HASH}\n"))?;
    run(&line, 0, "info@left.example")?;
    run(&format!("{} --missing remove", sync(&[("--forwards", team)])?), 0, "")?;
    run("forward resolve info@left.example", 0, "is rejected")?;
    run("forward add late@left.example x@example.com", 0, "")?;
    run(&sync(&[("--forwards", team)])?, 0, "left.example has forwards")?;
    // Cat's alias is not the file's to give away.
    run("user add cat@example.org --generate", 0, "")?;
    run("mailbox add-address cat@example.org c@example.org", 0, "")?;
    let taken = format!("{}c@example.org|ann@example.org\n", moved[0].1);
    run(&sync(&[("--aliases", &taken)])?, 1, "alias of cat@example.org")?;
    let given = format!("{}kitty@example.org|cat@example.org\n", moved[0].1);
    run(&sync(&[("--aliases", &given)])?, 1, "not a user of this sync")?;

    // A grant is no forward, and does not pass to an address's next owner.
    let mail = client(&cluster, CALM)?;
    let owners = async |address: &str| {
        let request = ResolveAddressRequest { address: address.into(), delimiters: "+".into() };
        anyhow::Ok(mail.resolve_address(request).await?.owners)
    };
    run("user send-as add ann@example.org b@example.org", 0, "granted")?;
    ensure!(owners("b@example.org").await? == [ANN, "bob@example.org"]);
    ensure!(owners(ANN).await? == [ANN]);
    ensure!(!ask::json(&cluster, "forward list")?.to_string().contains("send-as"));
    run("user send-as remove ann@example.org b@example.org", 0, "withdrawn")?;
    ensure!(owners("b@example.org").await? == ["bob@example.org"]);
    run("user send-as add ann@example.org b@example.org", 0, "granted")?;
    run("mailbox remove-address bob@example.org bob@example.org", 0, "")?;
    run("user add bob@example.org --generate", 0, "a new mailbox")?;
    ensure!(owners("bob@example.org").await? == ["bob@example.org"]);
    ensure!(owners("b@example.org").await? == [ANN, "b@example.org"]);
    Ok(())
}
