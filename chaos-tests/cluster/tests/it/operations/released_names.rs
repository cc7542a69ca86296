//! Every released command, flag, configuration key and metric still exists.
//!
//! At a release, run this with `HOLDFAST_REGENERATE=1` to add the new names to `releases/names.txt`.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask;
use cluster::backup_agent::Backup;
use cluster::console::Probed;
use cluster::front::WEB;
use cluster::secured::Secured;
use testkit::scratch::bins;

fn help(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(bins()?.join(program)).args(arguments).output()?;
    ensure!(output.status.success(), "{program}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The heading of each section of a reference, with the first column of its tables.
fn sections(page: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    page.split("\n##").skip(1).map(|section| {
        let heading = section.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
        let cells = section.lines().filter_map(|row| row.strip_prefix("| `")?.split(" | ").next());
        (heading, cells.collect())
    })
}

fn flags(text: &str) -> impl Iterator<Item = &str> {
    text.split(['`', ' ', ',', '[', '=']).filter(|word| word.starts_with('-') && word.len() > 1)
}

fn commands_and_flags() -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for (heading, cells) in sections(&help("dagctl", &["help", "commands"])?) {
        let command = if heading.starts_with("dagctl") { heading } else { "dagctl" };
        names.push(format!("command {command}"));
        names.extend(cells.into_iter().flat_map(flags).map(|it| format!("command {command} {it}")));
    }
    for program in ["holdfastd", "holdfast-front", "holdfast-backup", "holdfast-console"] {
        let help = help(program, &["-h"])?;
        let columns = help.lines().filter_map(|line| line.trim().split("  ").next());
        let options = columns.filter(|column| column.starts_with('-')).flat_map(flags);
        names.extend(options.map(|flag| format!("command {program} {flag}")));
    }
    // The help does not list this alias.
    help("holdfastd", &["--settings", "holdfast.toml", "-h"])?;
    names.push("command holdfastd --settings".into());
    Ok(names)
}

/// The reference is generated from the sample files, which the tests of each program compare with its parser.
fn configuration_keys(reference: &str) -> Vec<String> {
    let mut names = Vec::new();
    for (heading, keys) in sections(reference).filter(|(heading, _)| heading.ends_with(".toml")) {
        let file = heading.rsplit(' ').next().unwrap_or_default();
        names.extend(keys.iter().map(|key| format!("key {file} {}", key.trim_end_matches('`'))));
    }
    names
}

fn metrics(address: SocketAddr) -> Vec<String> {
    let (_, page) = testkit::http::get(address, "/metrics").unwrap_or_default();
    page.lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .map(|it| format!("metric {it}"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_released_command_flag_key_or_metric_is_gone() -> anyhow::Result<()> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut present = BTreeSet::from_iter(commands_and_flags()?);
    present.extend(configuration_keys(&fs::read_to_string(
        package.join("../../docs/reference/configuration.md"),
    )?));

    let mut probed = Probed::prepare(Secured::single("").await?, 1)?;
    probed.start()?;
    let cluster = &probed.cluster;
    cluster.admit("backup", "vault", "backup")?;
    let mut backup = Backup::init(cluster)?;
    backup.present(&cluster.files("vault"))?;
    backup.start()?;
    backup.wait_complete()?;
    let addresses = [
        cluster.nodes()[0].web(),
        (probed.gateways[0].host, WEB).into(),
        probed.console.metrics_address().context("the console is a service")?,
        backup.metrics_address(),
    ];

    let file = package.join("releases/names.txt");
    let released: BTreeSet<_> = fs::read_to_string(&file)?.lines().map(str::to_owned).collect();
    // A metric with labels appears with its first value.
    ask::eventually("every released name is there", Duration::from_secs(90), || {
        present.extend(addresses.into_iter().flat_map(metrics));
        Ok(present.is_superset(&released))
    })
    .with_context(|| format!("these are gone: {:#?}", &released - &present))?;
    if std::env::var_os("HOLDFAST_REGENERATE").is_some() {
        fs::write(file, Vec::from_iter(present).join("\n") + "\n")?;
    }
    Ok(())
}
