//! The console's probes, with real gateways and real faults.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::console::{Firewall, Probed};
use cluster::front::{IMAP, PROBE_PASSWORD, Wire};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask, cuts};
use rustix::process::Signal;
use serde_json::Value;
use testkit::scratch::Scratch;

use crate::operations::console_signals::expect_alert;

fn now() -> anyhow::Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())
}

/// Waits until the console shows a fault with this subject.
fn wait_fault(probed: &Probed, code: &str, subject: &str) -> anyhow::Result<Value> {
    probed.wait_for(&format!("{code} for {subject}"), |service| {
        ask::items(&service["faults"]).any(|it| it["code"] == code && it["subject"] == subject)
    })
}

/// Waits until the nodes have a warning with this code and these words, and its alert would fire.
fn wait_warning(probed: &Probed, code: &str, words: &str) -> anyhow::Result<()> {
    expect_alert(&probed.cluster, code)?;
    ask::eventually(&format!("{code} with `{words}`"), CALM, || {
        let status = ask::status(&probed.cluster)?;
        let is_it = |text: String| [code, words].iter().all(|it| text.contains(it));
        Ok(ask::items(&status["warnings"]).map(Value::to_string).any(is_it))
    })
}

/// The good and the failing mailbox-seconds of reading, for all databases.
fn reading(service: &Value) -> (u64, u64) {
    let row = ask::items(&service["availability"])
        .find(|it| it["group"].is_null() && it["component"] == "reading");
    let seconds = |key| row.and_then(|it| it["mailbox_seconds"][key].as_u64()).unwrap_or(0);
    (seconds("good"), seconds("failing"))
}

/// The spans of a database's reading in the console's files: start, end, and whether probes succeeded.
fn saved(probed: &Probed, database: &str) -> anyhow::Result<Vec<(u64, u64, bool)>> {
    let mut spans = Vec::new();
    for day in [now()? / 86_400 - 1, now()? / 86_400] {
        let start = day * 86_400;
        let name = jiff::Timestamp::from_second(start as i64)?.strftime("%Y-%m-%d.log").to_string();
        let text = fs::read_to_string(probed.console.directory().join("availability").join(name));
        for line in text.unwrap_or_default().lines() {
            let line: Value = serde_json::from_str(&line[9..])?;
            if line["database"] == database {
                let pieces: Vec<(u64, u64, bool)> =
                    serde_json::from_value(line["reading"].clone())?;
                spans.extend(
                    pieces
                        .into_iter()
                        .map(|(from, to, is_good)| (start + from, start + to, is_good)),
                );
            }
        }
    }
    Ok(spans)
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_of_gateways_and_wrong_settings_are_named_and_are_no_outage() -> anyhow::Result<()> {
    let mut probed = Probed::prepare(Secured::up(Scratch::shape("single-node")).await?, 2)?;
    let folder = probed.console.folder().to_owned();
    fs::write(folder.join("account-password"), "\u{feff}secret\r\n")?;
    let public = probed.gateways[0].host;
    probed.console.set(&format!(
        "[probes]\naccount = '{ANN}'\naccount_password_file = 'account-password'\n\
         public = [{{name = 'imap.example.org', imap = '{public}:{IMAP}'}}]\n[groups]\n'<Büro>' = ['db*', 'typo']"
    ))?;
    probed.start()?;
    let browser = probed.console.sign_in("operator")?;
    let page =
        browser.until("availability", |it| it.get("/service"), |it| it.text().contains("100 %"))?;
    for wanted in
        ["Working", "99.9 % over 30 days", "imap.example.org", "lists typo, which matches no"]
    {
        ensure!(page.text().contains(wanted), "{wanted}: {}", page.text());
    }
    ensure!(!page.body.contains("<Büro>"));
    let timed = |stage| {
        probed.console.metric(&format!("probe_duration_seconds_count{{stage=\"{stage}\"}}"))
    };
    ask::eventually("every stage is timed", CALM, || {
        Ok(["deliver", "login", "read", "emergency_login", "account_login"]
            .into_iter()
            .all(|it| timed(it).is_some()))
    })?;

    probed.gateways[1].signal(Signal::STOP)?;
    wait_fault(&probed, "PROBE_FAILING", "gateway gateway-2")?;
    wait_warning(&probed, "PROBE_FAILING", "gateway-2 does not respond")?;
    let up =
        probed.console.metric("probe_entrance_up{entrance=\"gateway-2\",component=\"reading\"}");
    ensure!(up != Some(1.0));
    probed.gateways[1].kill();
    probed.gateways[1].start()?;
    probed.wait_good()?;

    fs::write(folder.join("probe-password"), "this is not the password")?;
    wait_warning(&probed, "PROBE_MISCONFIGURED", "AUTHENTICATIONFAILED")?;
    probed.wait_for("reading is unmeasured", |it| {
        it["databases"]["DB1"]["reading"] == "unmeasured"
    })?;
    fs::write(folder.join("probe-password"), PROBE_PASSWORD)?;
    probed.wait_good()?;
    let service = probed.wait_for("the record", |it| reading(it).0 > 0)?;
    ensure!(reading(&service).1 == 0 && service["interruptions"][0].is_null(), "{service:#}");

    // Users connect to the public address, so a gateway that works elsewhere does not help them.
    probed.gateways[0].kill();
    let service =
        probed.wait_for("reading fails", |it| it["databases"]["DB1"]["reading"] == "failing")?;
    ensure!(service["databases"]["DB1"]["receiving"] != "failing", "{service:#}");
    wait_fault(&probed, "PROBE_FAILING", "public address imap.example.org")?;
    ensure!(!probed.console.log().contains(PROBE_PASSWORD));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_total_outage_and_a_dead_mail_server_are_interruptions() -> anyhow::Result<()> {
    let mut probed = Probed::up("single-node", &[], "").await?;
    probed.wait_for("good time", |it| reading(it).0 > 0)?;
    let start = now()?;
    probed.gateways.iter_mut().for_each(|it| it.kill());
    let names = probed.cluster.names();
    probed.cluster.kill_all(&names)?;
    probed.wait_for("the outage", |it| reading(it).1 >= 15)?;
    probed.cluster.start(&names[0], local_cluster::Lifetime::WithParent).await?;
    probed.gateways.iter_mut().try_for_each(|it| it.start())?;
    probed.wait_good()?;
    let service = probed.wait_for("the record", |it| reading(it).1 >= 15)?;
    let is_whole =
        |it: &Value| it["component"] == "reading" && it["from"].as_u64() <= Some(start + 3);
    ensure!(ask::items(&service["interruptions"]).any(is_whole), "{start}: {service:#}");

    probed.console.stop()?;
    let closed = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    probed.console.set(&format!(
        "probes.public = [{{name = 'mx', smtp = '{closed}', submission = '{closed}'}}]"
    ))?;
    probed.console.start()?;
    wait_warning(&probed, "PROBE_FAILING", "the mail server at mx does not respond")?;
    probed.wait_for("only reading works", |it| {
        let states =
            ["receiving", "reading", "sending"].map(|part| it["databases"]["DB1"][part].clone());
        states == ["failing", "good", "failing"]
    })?;

    // Of the two ports for submission, only the one with implicit TLS is closed.
    probed.console.stop()?;
    let open = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let _server = cluster::console::Port::mail_server(open, Vec::new(), Arc::new(true.into()));
    probed.console.set("probes.insecure = true")?;
    for (second, expected) in
        [("".into(), "good"), (format!(", submissions = '{closed}'"), "failing")]
    {
        let public = format!("{{name = 'mx', smtp = '{open}', submission = '{open}'{second}}}");
        probed.console.set(&format!("probes.public = [{public}]"))?;
        probed.console.start()?;
        probed.wait_for(expected, |it| it["databases"]["DB1"]["sending"] == expected)?;
        probed.console.stop()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn an_outage_that_only_gateways_see_is_measured_and_the_consoles_own_are_not()
-> anyhow::Result<()> {
    if !cuts::in_own_network()? {
        return Ok(());
    }
    let mut firewall = Firewall::install()?;
    let mut probed = Probed::up("single-node", &[], "probes.objective = 99.999").await?;
    let node = probed.cluster.nodes().first().context("there is a node")?.clone();
    probed.wait_for("good time", |it| reading(it).0 > 0)?;

    let start = now()?;
    firewall.block([node.clients])?;
    wait_fault(&probed, "PROBE_FAILING", &format!("node {}", node.name))?;
    wait_warning(&probed, "PROBE_FAILING", "no gateway can use it")?;
    wait_warning(&probed, "SLO_BURNING", "objective of 99.999 %")?;
    let verdict = ask::status(&probed.cluster)?["verdict"]["state"].clone();
    ensure!(verdict == "outage" || verdict == "issue", "{verdict}");
    let repaired = now()?;
    firewall.open()?;
    probed.wait_good()?;
    let end = now()?;

    // Each of these lasts longer than a probe's timeout.
    let mut absences = Vec::new();
    let mut absent = |from: u64| {
        std::thread::sleep(Duration::from_secs(8));
        now().map(|to| absences.push(from + 2..to))
    };
    // It loses only the gateways, which still report to the node, and then the node as well.
    for more in [None, Some(node.admin)] {
        firewall.block(probed.gateways.iter().flat_map(|it| it.mail_addresses()).chain(more))?;
        let cut = now()?;
        let cut_off = || Ok(probed.console.metric("probe_cut_off") == Some(1.0));
        ask::eventually("the console knows that it is cut off", CALM, cut_off)?;
        absent(cut)?;
        firewall.open()?;
        ask::eventually("the console has contact", CALM, || cut_off().map(|it: bool| !it))?;
        probed.wait_good()?;
    }
    probed.console.signal(Signal::STOP)?;
    absent(now()?)?;
    probed.console.signal(Signal::CONT)?;
    let woken = now()?;
    ask::eventually("good time is saved", CALM, || {
        Ok(saved(&probed, "DB1")?.iter().any(|it| it.1 > woken))
    })?;
    probed.console.kill();
    absent(now()?)?;
    probed.start()?;
    let service = probed.wait_for("the record is read again", |it| reading(it).1 > 0)?;
    ensure!(
        ask::items(&service["interruptions"]).any(|it| it["databases"][0] == "DB1"),
        "{service:#}"
    );
    probed.console.stop()?;

    let spans = saved(&probed, "DB1")?;
    let overlaps = |from: u64, to: u64| spans.iter().filter(move |it| it.0 < to && from < it.1);
    ensure!(
        absences.iter().all(|it| overlaps(it.start, it.end).count() == 0),
        "{absences:?}: {spans:?}"
    );
    ensure!(
        spans.iter().all(|it| it.2 || (start - 2 <= it.0 && it.1 <= end)),
        "{start}..{end}: {spans:?}"
    );
    ensure!(overlaps(start + 5, repaired).all(|it| !it.2), "{start}..{repaired}: {spans:?}");
    Ok(())
}

/// A mail exchanger that passes each message on to a gateway, or loses it while `loses` is set.
fn relay(mut client: TcpStream, gateway: IpAddr, loses: &AtomicBool) -> anyhow::Result<()> {
    let mut lines = BufReader::new(client.try_clone()?).lines();
    client.write_all(b"220 mx\r\n")?;
    while let Some(line) = lines.next().transpose()? {
        if line == "DATA" {
            client.write_all(b"354 go\r\n")?;
            let text: Vec<String> =
                lines.by_ref().map_while(Result::ok).take_while(|it| it != ".").collect();
            if !loses.load(Ordering::SeqCst) {
                Wire::lmtp(gateway)?.deliver("QUEUE1", ANN, &text.join("\r\n"))?;
            }
        }
        client.write_all(if line == "QUIT" { b"221 bye\r\n" } else { b"250 yes\r\n" })?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_exchanger_that_loses_mail_is_named_and_the_accounts_mail_is_left_alone()
-> anyhow::Result<()> {
    let mut probed = Probed::prepare(Secured::up(Scratch::shape("single-node")).await?, 1)?;
    let gateway = probed.gateways[0].host;
    Wire::lmtp(gateway)?.deliver("OWN1", ANN, "Subject: Probe of my own\r\n\r\nKeep this")?;
    let listener = TcpListener::bind((gateway, 0))?;
    fs::write(probed.console.folder().join("account-password"), "secret")?;
    probed.console.set(&format!(
        "[probes]\naccount = '{ANN}'\naccount_password_file = 'account-password'\nmx = '{}'\nmx_interval = '5s'",
        listener.local_addr()?
    ))?;
    let loses = Arc::new(AtomicBool::new(false));
    let flag = loses.clone();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| drop(relay(it, gateway, &flag)))
    });
    probed.start()?;
    let arrived =
        || Ok(probed.console.metric("probe_duration_seconds_count{stage=\"mx\"}").is_some());
    ask::eventually("a message arrives", CALM, arrived)?;
    loses.store(true, Ordering::SeqCst);
    let service = wait_fault(&probed, "PROBE_FAILING", "the mail exchanger")?;
    ensure!(service["databases"]["DB1"]["receiving"] == "failing", "{service:#}");
    let mut session = probed.gateways[0].login("ann")?;
    session.expect("SELECT INBOX", "* 1 EXISTS")?;
    session.expect("FETCH 1 BODY[TEXT]", "Keep this")
}
