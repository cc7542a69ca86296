//! Each kind of difference is planted on real nodes and gateways, and `dagctl lint` names it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use cluster::ask;
use cluster::console::{Gateway, Probed};
use cluster::secured::{CALM, Secured};
use dag_api::Reason;
use rustix::process::Signal;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// The commands whose accepted plans are compared with their execution here.
pub const ACCEPTED: [&str; 3] = ["lint accept", "lint revoke", "lint forget"];

/// What the layouts of these tests are always told.
const LAYOUT: [&str; 5] =
    ["SINGLE_SITE", "SHORT_TIMEOUTS", "NO_MAXIMUM", "NO_BACKUP", "MAXIMA_TOO_LOW"];

/// The other findings that need attention, each as one line.
fn findings(cluster: &ScratchCluster) -> anyhow::Result<Vec<String>> {
    let (code, shown) =
        ask::outcome(cluster, &format!("lint --allow {}", LAYOUT.join(" --allow ")))?;
    let open = ask::items(&shown["findings"]).filter(|it| it["allowed"] == false);
    let lines: Vec<String> = open
        .map(|it| ["code", "subject", "found"].map(|key| it[key].as_str().unwrap_or_default()))
        .map(|[code, subject, found]| format!("{code} {subject}: {found}"))
        .collect();
    ensure!(code == if lines.is_empty() { 0 } else { 3 }, "{code}: {shown:#}");
    Ok(lines)
}

/// Waits until lint has exactly one finding for each of these texts.
fn expect(cluster: &ScratchCluster, wanted: &[&str]) -> anyhow::Result<()> {
    let mut found = Vec::new();
    let waited = ask::eventually("lint finds what was planted", CALM, || {
        found = findings(cluster)?;
        let is_found = |text: &&str| found.iter().any(|line| line.contains(text));
        Ok(found.len() == wanted.len() && wanted.iter().all(is_found))
    });
    waited.with_context(|| format!("found {found:#?}, wanted {wanted:#?}"))
}

/// The difference whose description has this text.
fn difference(cluster: &ScratchCluster, text: &str) -> anyhow::Result<Value> {
    let shown = ask::json(cluster, "lint drift")?;
    let mut all = shown["differences"].as_array().into_iter().flatten();
    let found = all.find(|it| it["found"].as_str().is_some_and(|found| found.contains(text)));
    found.cloned().with_context(|| format!("no difference has `{text}`: {shown:#}"))
}

fn id_of(cluster: &ScratchCluster, text: &str) -> anyhow::Result<String> {
    Ok(difference(cluster, text)?["id"].as_str().context("an id")?.to_owned())
}

/// Sets keys, given as lines of TOML, at the top or in one table of a configuration file.
fn configure(file: &Path, table: &str, lines: &str) -> anyhow::Result<()> {
    let mut settings: toml::Table = fs::read_to_string(file)?.parse()?;
    let mut place = &mut settings;
    if !table.is_empty() {
        let entry = place.entry(table).or_insert(toml::Table::new().into());
        place = entry.as_table_mut().context("a table")?;
    }
    place.extend(lines.parse::<toml::Table>()?);
    Ok(fs::write(file, toml::to_string(&settings)?)?)
}

fn write(file: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    fs::create_dir_all(file.parent().context("a directory")?)?;
    fs::write(file, text)?;
    Ok(fs::set_permissions(file, fs::Permissions::from_mode(mode))?)
}

/// Writes the files of an operating system below a root.
fn install(
    root: &Path,
    kernel: &str,
    release: &str,
    packages: &[(&str, &str)],
) -> anyhow::Result<()> {
    let paragraph = |(name, version): &(&str, &str)| {
        format!("Package: {name}\nStatus: install ok installed\nVersion: {version}\n\n")
    };
    write(&root.join("proc/sys/kernel/osrelease"), kernel, 0o644)?;
    write(&root.join("etc/os-release"), &format!("PRETTY_NAME=\"{release}\"\n"), 0o644)?;
    write(
        &root.join("var/lib/dpkg/status"),
        &packages.iter().map(paragraph).collect::<String>(),
        0o644,
    )
}

fn machine(cluster: &ScratchCluster, node: &str) -> PathBuf {
    cluster.folder().join("machines").join(node)
}

async fn restart(cluster: &mut ScratchCluster, names: &[String]) -> anyhow::Result<()> {
    cluster.kill_all(names)?;
    cluster.restart(names).await?;
    ask::wait_healthy(cluster, CALM).map(drop)
}

const PACKAGES: [(&str, &str); 2] = [("libc6", "2.36"), ("chrony", "4.3")];
const HOOK: &str = "#!/bin/sh\ntrue\n";

/// Two sites whose nodes each have a system and a hooks directory of their own, all alike.
async fn two_sites() -> anyhow::Result<Secured> {
    let mut cluster = Secured::up(Scratch::shape("two-site-witness")).await?;
    for node in cluster.nodes() {
        let root = machine(&cluster, &node.name);
        install(&root, "6.1", "Debian 12", &PACKAGES)?;
        write(&root.join("hooks/pager"), HOOK, 0o755)?;
        configure(&node.settings, "", &format!("hooks = {:?}", root.join("hooks")))?;
        let drift =
            format!("interval = '1s'\ngrace = '3s'\npackages = ['chrony']\nsystem_root = {root:?}");
        configure(&node.settings, "drift", &drift)?;
    }
    let names = cluster.names();
    restart(&mut cluster, &names).await?;
    Ok(cluster)
}

/// A hook that some node cannot run is a finding of the very next call.
fn hooks(cluster: &ScratchCluster) -> anyhow::Result<()> {
    let hook = |node| machine(cluster, node).join("hooks/pager");
    fs::remove_file(hook("w"))?;
    write(&hook("b1"), HOOK, 0o644)?;
    write(&hook("b2"), &HOOK.replace('\n', "\r\n"), 0o755)?;
    expect(cluster, &[])?;
    cluster.dagctl(["dag", "hook", "add", "site-activated", "pager"])?;
    expect(
        cluster,
        &["HOOK_MISSING hook pager: it cannot run on w: the file does not exist; on b2: \
                       the file has Windows line ends; on b1: the node's user may not execute"],
    )?;
    write(&hook("w"), "#!/bin/sh\nfalse\n", 0o755)?;
    write(&hook("b1"), HOOK, 0o750)?;
    write(&hook("b2"), HOOK, 0o755)?;
    expect(
        cluster,
        &["HOOKS_DIFFER nodes: hook pager: mode 755 (variant 1) on a1, a2, b2, but mode \
                       750 on b1, but mode 755 (variant 3) on w"],
    )?;
    write(&hook("w"), HOOK, 0o755)?;
    write(&hook("b1"), HOOK, 0o755)?;
    expect(cluster, &[])
}

/// Leaves the difference of the kernels open.
fn acceptance(cluster: &Secured) -> anyhow::Result<()> {
    let beta = |kernel| {
        let mut nodes = ["b1", "b2"].into_iter();
        nodes.try_for_each(|it| install(&machine(cluster, it), kernel, "Debian 12", &PACKAGES))
    };
    beta("6.2")?;
    expect(cluster, &["SYSTEM_DIFFERS data nodes: kernel: 6.1 on a1, a2, but 6.2 on b1, b2"])?;
    let id = id_of(cluster, "kernel")?;
    let accept = format!("lint accept {} --until 30d --reason trial", id.to_uppercase());
    ask::refused_by_check(cluster, "lint accept 0123abcd --until 30d", "difference-exists")?;
    for until in ["2020-01-01", "400d"] {
        ask::refused_by_check(
            cluster,
            &format!("lint accept {id} --until {until}"),
            "accepted-until",
        )?;
    }
    cluster.admit("operator", "vera", "viewer")?;
    cluster.refused_as("vera", &accept, Reason::RoleMissing)?;
    ask::plan(cluster, &accept)?;
    ensure!(findings(cluster)?.len() == 1, "a plan has accepted it");
    ask::json(cluster, &accept)?;
    expect(cluster, &[])?;
    let event = cluster.events("accept difference", 1)?.remove(0).to_string();
    ensure!(["trial", "6.2 on b1", &id].iter().all(|it| event.contains(it)), "{event}");
    let listed = &cluster.json_as("vera", "lint drift")?["acceptances"][0];
    ensure!(listed["state"] == "in-effect" && listed["who"] == "operator", "{listed}");

    beta("6.3")?;
    expect(cluster, &["but 6.3 on b1, b2"])?;
    beta("6.2")?;
    expect(cluster, &[])?;
    ask::plan(cluster, &format!("lint revoke {id}"))?;
    ask::json(cluster, &format!("lint revoke {id}"))?;
    expect(cluster, &["but 6.2 on b1, b2"])?;
    ask::json(cluster, &format!("lint accept {id} --until 5s"))?;
    ask::eventually("the acceptance expires", CALM, || {
        Ok(ask::json(cluster, "lint drift")?["acceptances"][0]["state"] == "expired")
    })?;
    expect(cluster, &["but 6.2 on b1, b2"])
}

#[tokio::test(flavor = "multi_thread")]
async fn differences_between_nodes_are_named_accepted_and_remembered() -> anyhow::Result<()> {
    let mut cluster = two_sites().await?;
    expect(&cluster, &[])?;
    let equal = ask::json(&cluster, "lint drift")?;
    ensure!(
        equal["differences"][0].is_null() && equal["machines"][4]["unknown"] == false,
        "{equal}"
    );
    hooks(&cluster)?;
    acceptance(&cluster)?;

    install(&machine(&cluster, "b2"), "6.2", "Debian 13", &[("libc6", "2.41"), ("vim", "9")])?;
    let b1 = cluster.node("b1")?.clone();
    let authorities = machine(&cluster, "b1").join("authorities.pem");
    let text = format!("{}{}", cluster.authority()?.pem(), Authority::new("Next CA")?.pem());
    write(&authorities, &text, 0o644)?;
    configure(&b1.settings, "tls", &format!("authority = {authorities:?}"))?;
    configure(&b1.settings, "budget", "message = '10MiB'")?;
    restart(&mut cluster, &[b1.name]).await?;
    for database in ["DB2", "DB3"] {
        cluster.dagctl(["db", "create", database])?;
    }
    for node in ["b1", "b2"] {
        cluster.dagctl(["node", "limit", node, "--maximum-active", "1"])?;
    }
    fs::remove_file(machine(&cluster, "a2").join("etc/os-release"))?;
    expect(
        &cluster,
        &[
            "CERTIFICATES_DIFFER nodes: tls.authority:",
            "SITE_TOO_SMALL site beta: its nodes may activate only 2 of 3 databases",
            "SETTINGS_DIFFER data nodes: budget.message: 64MiB on a1, a2, b2, but 10MiB on b1",
            "kernel: 6.1 on a1, a2, but 6.2 on b1, b2",
            "operating system: Debian 12 on a1, b1, but Debian 13 on b2",
            "package libc6: 2.36 on a1, a2, b1, but 2.41 on b2",
            "package chrony: installed on a1, a2, b1, but missing on b2",
            "DRIFT_UNKNOWN a2: cannot compare operating system",
        ],
    )?;

    // Every node dies, and only one returns. It still knows the other site, and how old the difference is.
    let age = |cluster: &ScratchCluster| {
        difference(cluster, "kernel")?["age_ms"].as_u64().context("an age")
    };
    let before = age(&cluster)?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    cluster.restart(&names[..1]).await?;
    ask::eventually("the dead site's inventory is old", CALM, || {
        let found = findings(&cluster)?;
        let has = |text| found.iter().any(|line| line.contains(text));
        Ok(has("but 6.2 on b1 (as of") && has("DRIFT_UNKNOWN b2: its last inventory is"))
    })?;
    ensure!(age(&cluster)? > before + 5_000, "the grace time began again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two-cores"]
async fn a_site_with_fewer_cores_and_without_a_rehearsal_is_named() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-site-witness").set("drift.grace=\"0s\"");
    let mut cluster = scratch.set("drift.rehearsal_age=\"2s\"").formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    let unrehearsed = "REHEARSAL_OLD site beta: no rehearsal";
    expect(&cluster, &[unrehearsed])?;
    ensure!(std::thread::available_parallelism()?.get() > 1, "this machine has only one core");
    let allowed = rustix::thread::sched_getaffinity(None)?;
    let core =
        (0..rustix::thread::CpuSet::MAX_CPU).find(|it| allowed.is_set(*it)).context("a core")?;
    let beta = ["b1".to_owned(), "b2".to_owned()];
    for node in &beta {
        cluster.start_through(node, vec!["taskset".into(), "-c".into(), core.to_string().into()]);
    }
    restart(&mut cluster, &beta).await?;
    expect(&cluster, &[unrehearsed, "SITE_TOO_SMALL site beta: cores: 2, but"])
}

fn reconfigure(gateway: &mut Gateway, table: &str, lines: &str) -> anyhow::Result<()> {
    gateway.kill();
    configure(&gateway.folder.join("front.toml"), table, lines)?;
    gateway.start()
}

#[tokio::test(flavor = "multi_thread")]
async fn differences_between_gateways_are_named_without_their_secrets() -> anyhow::Result<()> {
    let scratch =
        Scratch::shape("single-node").set("drift.grace=\"1s\"").set("drift.users_grace=\"1s\"");
    let Probed { mut console, mut gateways, cluster } =
        Probed::prepare(Secured::up(scratch).await?, 2)?;
    let certify = |gateway: &Gateway, names: &[&str], days: u64| {
        let end = SystemTime::now() + Duration::from_secs(days * 86_400);
        let names = names.iter().map(|it| (*it).to_owned()).collect();
        cluster
            .authority()?
            .issue_for_server(&gateway.name, names, end)?
            .write(&gateway.folder, "mail")
    };
    let machines = || anyhow::Ok(ask::json(&cluster, "lint drift")?["machines"].clone());
    ask::eventually("both gateways report", CALM, || Ok(!machines()?[2].is_null()))?;
    expect(&cluster, &[])?;
    let unnamed = machines()?;
    for (gateway, name) in gateways.iter_mut().zip(["g1", "g2"]) {
        certify(gateway, &["mail.example.org"], 60)?;
        write(&gateway.folder.join("masters"), "admin:{PLAIN}one\n", 0o600)?;
        configure(&gateway.folder.join("front.toml"), "auth", "master_file = 'masters'")?;
        reconfigure(gateway, "drift", &format!("name = '{name}'\ninterval = '1s'"))?;
    }
    for old in [1, 2].map(|at| unnamed[at]["name"].as_str().unwrap_or_default()) {
        ask::plan(&cluster, &format!("lint forget {old}"))?;
        ask::json(&cluster, &format!("lint forget {old}"))?;
    }
    ask::eventually("they report under their new names", CALM, || {
        Ok(machines()?[2]["name"] == "g2")
    })?;
    ensure!(machines()?[3].is_null(), "{:#}", machines()?);

    // The same users, as another editor saves them.
    let (users, masters) = (gateways[1].folder.join("users"), gateways[1].folder.join("masters"));
    fs::write(
        &users,
        "\u{feff}cat:{PLAIN}secret\r\nbob:{PLAIN}secret\r\n# me\r\nann:{PLAIN}secret",
    )?;
    fs::write(&masters, "admin:{PLAIN}two\n")?;
    let other_master = "USERS_DIFFER gateways: master users: 1 entry (variant 1) on g1, but 1 entry \
                        (variant 2) on g2";
    expect(&cluster, &[other_master])?;
    let id = id_of(&cluster, "master users")?;
    ask::json(&cluster, &format!("lint accept {id} --until 1d"))?;
    expect(&cluster, &[])?;
    console.start()?;
    let browser = console.browser().showing(&cluster.files("operator"))?;
    ask::eventually("the console shows the acceptance", CALM, || {
        let page = browser.get("/readiness")?.body;
        Ok(page.contains("Accepted by operator until") && page.contains(&id))
    })?;
    drop(console);
    fs::write(&masters, "admin:{PLAIN}three\n")?;
    expect(&cluster, &[other_master])?;
    ensure!(id_of(&cluster, "master users")? == id, "the id depends on a password");

    fs::remove_file(&masters)?;
    fs::write(&users, "ann:{PLAIN}secret\n")?;
    let fewer = "USERS_DIFFER gateways: users: 3 entries on g1, but 1 entry on g2";
    expect(&cluster, &[fewer, "DRIFT_UNKNOWN g2: cannot compare master users"])?;
    fs::write(&masters, "admin:{PLAIN}one\n")?;
    certify(&gateways[1], &["mail.example.org", "imap.example.org"], 3)?;
    install(&machine(&cluster, "g2"), "6.2", "Another system", &[("only-here", "1")])?;
    let root = format!("system_root = {:?}", machine(&cluster, "g2"));
    configure(&gateways[1].folder.join("front.toml"), "drift", &root)?;
    reconfigure(&mut gateways[1], "lmtp", "delimiters = '-'")?;
    expect(
        &cluster,
        &[
            fewer,
            "[mail.example.org] on g1, but [imap.example.org, mail.example.org] on g2",
            "tls.certificate: valid for at least 14 days on g1, but expires within 14 days on g2",
            "SETTINGS_DIFFER gateways: lmtp.delimiters: [+] on g1, but [-] on g2",
            "but 6.2 on g2",
            "but Another system on g2",
        ],
    )?;

    gateways[1].signal(Signal::STOP)?;
    ask::eventually("the frozen gateway is unknown", CALM, || {
        Ok(findings(&cluster)?
            .iter()
            .any(|it| it.starts_with("DRIFT_UNKNOWN g2: its last inventory")))
    })?;
    gateways[1].kill();
    ask::json(&cluster, "lint forget G2")?;
    expect(&cluster, &[])?;
    reconfigure(&mut gateways[1], "drift", "name = 'g1'")?;
    expect(&cluster, &["DRIFT_UNKNOWN g1: several gateways report under this name"])
}
