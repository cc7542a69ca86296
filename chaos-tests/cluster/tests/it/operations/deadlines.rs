//! Whatever is wrong on the way to a node, `dagctl` answers within its deadline with the cause and the next step.

use std::io::Write as _;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use cluster::ask::{self, Ending};
use cluster::secured::{CALM, Secured};
use cluster::states::{Stage, State};
use cluster::{ANN, setup};
use dag_client::{Client, Options, Tls};
use testkit::scratch::{Scratch, ScratchCluster};

/// Far above the timeouts in this file, and below the default of 30 seconds.
const LIMIT: Duration = Duration::from_secs(12);
/// The header of a TLS handshake record, and the first of the 90 bytes that it announces.
const HALF_A_HANDSHAKE: &[u8] = &[0x16, 3, 3, 0, 90, 2];

/// A port that sends these bytes to each connection, and then nothing.
fn port_that_sends(bytes: &'static [u8]) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        let mut held = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(bytes);
            held.push(stream);
        }
    });
    Ok(address)
}

fn expect(command: Command, code: i32, parts: &[&str]) -> anyhow::Result<Ending> {
    let line = format!("{:?}", command.get_args());
    let ending = ask::within(command, LIMIT)?;
    let says_all = parts.iter().all(|part| ending.words.contains(part));
    ensure!(ending.code == code && says_all, "{line}: wanted {code} and {parts:?}: {ending:?}");
    Ok(ending)
}

fn plain(cluster: &ScratchCluster, line: &str) -> Command {
    cluster.command(line.split_whitespace())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_port_and_half_a_handshake_are_named_and_passed_over() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let (mute, half) = (port_that_sends(b"")?, port_that_sends(HALF_A_HANDSHAKE)?);
    let live = cluster.node("n1")?.admin;
    for command in ["status", "events", "node block n1", "access whoami"] {
        let at = |nodes: &str| format!("{command} --nodes {nodes} --timeout 1");
        let nothing = ["accepts connections but sends nothing", "Next: "];
        expect(plain(&cluster, &at(&mute)), 6, &nothing)?;
        expect(cluster.command_as("operator", &at(&mute)), 6, &nothing)?;
        let unfinished = ["began the TLS handshake but did not finish", "Next: "];
        expect(cluster.command_as("operator", &at(&half)), 6, &unfinished)?;
    }
    let wrong_port = format!("status --nodes {}", cluster.node("n1")?.clients);
    expect(cluster.command_as("operator", &wrong_port), 6, &["this port is its `listen.admin`"])?;
    // Every member has responded, so the silent address belongs to none.
    let unanswered = ["WELL: ", &format!("No status from {mute}")];
    expect(
        cluster.command_as("operator", &format!("status --nodes {mute},{live}")),
        0,
        &unanswered,
    )?;
    for command in
        ["db list", "events", "mailbox list", "access whoami", "node limit n1 --maximum-active 5"]
    {
        let line = format!("{command} --nodes {mute},{half},{live}");
        expect(cluster.command_as("operator", &line), 0, &[])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_name_is_waited_for_until_the_deadline_and_no_longer() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    let source = cluster.folder().join("slow_name.c");
    let library = source.with_extension("so");
    std::fs::write(&source, include_str!("slow_name.c"))?;
    let mut cc = Command::new("cc");
    ensure!(cc.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status()?.success());
    let node = cluster.node("n1")?.admin;
    let slow = |seconds: &str, options: &str| {
        let mut command =
            plain(&cluster, &format!("node list --nodes n1.test:{}{options}", node.port()));
        command.env("LD_PRELOAD", &library).env("SLOW_NAME_SECONDS", seconds);
        command.env("SLOW_NAME_ADDRESS", node.ip().to_string());
        command
    };
    expect(slow("600", " --timeout 1"), 6, &["did not resolve in time", "IP address"])?;
    expect(slow("600", &format!(",{node}")), 0, &["n1"])?;
    expect(slow("3", ""), 0, &["n1"])?;

    // For a mail client, the lookup outlasts the limits of a connection and of an attempt.
    cluster.dagctl(["db", "create", "DB1"])?;
    // The example is built with the tests, and is not among the shipped programs.
    let own = std::env::current_exe()?;
    let example = own.ancestors().map(|it| it.join("examples/front_end")).find(|it| it.is_file());
    let mut front_end =
        Command::new(anyhow::Context::context(example, "the example is not built")?);
    front_end.arg(format!("http://n1.test:{}", cluster.node("n1")?.clients.port())).arg(ANN);
    front_end.envs(slow("3", "").get_envs().filter_map(|(name, value)| Some((name, value?))));
    let ending = ask::within(front_end, CALM)?;
    ensure!(ending.code == 0 && ending.took >= Duration::from_secs(3), "{ending:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nodes_certificate_is_told_to_use_an_operators() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.admit("operator", "vera", "viewer")?;
    for command in ["events", "mailbox list", "snapshot list", "node drain n1"] {
        let parts = ["a node's certificate", "Next: use an operator's", "HOLDFAST_TLS_CERTIFICATE"];
        expect(cluster.command_as("n1", command), 1, &parts)?;
    }
    expect(cluster.command_as("vera", "node drain n1"), 1, &["Next: dagctl access whoami"])
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_command_ends_without_progress_and_goes_on_with_it() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let folder = tempfile::tempdir()?;
    for number in 0..100 {
        let mut body = vec![0; 50_000];
        blake3::Hasher::new().update(&[number]).finalize_xof().fill(&mut body);
        let mail = [format!("Subject: {number}\r\n\r\n").as_bytes(), &body].concat();
        std::fs::write(folder.path().join(format!("{number}.eml")), mail)?;
    }
    let import = format!("mail import {} --to {ANN}", folder.path().display());
    ask::json(&cluster, &format!("{import} --create"))?;
    let passive = ask::passive(&cluster, "DB1")?;
    let seed = format!("copy reseed DB1@{passive} --whole --limit 400KB/s --follow --timeout 8");
    let followed = ask::within(plain(&cluster, &seed), CALM)?;
    ensure!(followed.code == 0 && followed.took > Duration::from_secs(9), "{followed:?}");

    cluster.kill_all(&["n1".to_owned(), "n2".to_owned()])?;
    for plan in ["", "--plan"] {
        let ending = ask::within(plain(&cluster, &format!("{import} {plan} --timeout 2")), LIMIT)?;
        ensure!(ending.code != 0 && ending.words.contains("gave up after 2 s"), "{ending:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_times_out_exits_with_5_and_a_stale_list_is_marked() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    ensure!(!expect(stage.command("mailbox list")?, 0, &[ANN])?.words.contains("STALE"));
    stage.enter(State::SiteFrozen).await?;
    for read in ["mail list", "mailbox show"] {
        let ending =
            expect(stage.command(&format!("{read} {ANN} --timeout 4"))?, 5, &["Cannot read"])?;
        ensure!(!ending.words.contains("executed"), "{ending:?}");
    }
    expect(stage.command("mailbox list")?, 0, &[ANN, "POSSIBLY STALE"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_client_connects_again_after_a_handshake_that_never_ends() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let (node, files) = (cluster.node("n1")?.clients, cluster.files("operator"));
    let proxy = tokio::net::TcpListener::bind((node.ip(), 0)).await?;
    let endpoint = format!("https://{}", proxy.local_addr()?);
    let forwarding = tokio::spawn(async move {
        let _never_answered = proxy.accept().await?;
        let (mut client, _) = proxy.accept().await?;
        let mut node = tokio::net::TcpStream::connect(node).await?;
        tokio::io::copy_bidirectional(&mut client, &mut node).await
    });
    let tls = Some(Tls::read(&files.authority, Some((&files.certificate, &files.key)))?);
    let options = Options { tls, ..Options::default() };
    let located = Client::connect([endpoint], options)?.locate(ANN).await;
    forwarding.abort();
    Ok(located.map(drop)?)
}
