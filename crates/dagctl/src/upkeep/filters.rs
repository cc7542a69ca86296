//! Keeps a new server's Postfix from accepting mail until it filters like the other servers.
//!
//! Each server publishes its [`Filters`] as a shared file. A server that has joined a running cluster copies those of
//! another one, once. Until its scanners respond, a restriction defers every message.

mod configuration;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use dag_api::admin::v1::SharedFile;
use files::Access;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use self::configuration::{Filters, set_hold};
use super::Round;
use super::holdings::Holdings;
use super::postfix::{AWAITS_FILTERS, is_running, settings};
use super::programs::run;
use super::shared::Store;
use crate::enrol::place::{self, Place};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::warn;

/// The name of a server follows.
const PREFIX: &str = "filters-";
const DEFERRING: &str = "Postfix defers all mail until it filters like the other servers.";
const OVERRIDE: &str = "`dagctl postfix apply --own-filters`";
/// A shared file arrives within three rounds.
const PATIENCE: Duration = Duration::from_secs(45);
const SCANNER_TIME: Duration = Duration::from_secs(5);
/// The first packet of the milter protocol: version 6, with all actions and options.
const NEGOTIATION: &[u8] = b"\x00\x00\x00\x0dO\x00\x00\x00\x06\x00\x00\x01\xff\x00\x1f\xff\xff";

/// The content of [`Place::awaited_filters`].
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Wait {
    /// The number of scanners in the configuration that was copied.
    copied: Option<usize>,
    /// What the operator has to do.
    tasks: Vec<String>,
}

impl Wait {
    /// None if this server does not wait. `dagctl join` leaves the file empty.
    fn read(place: &Place) -> Result<Option<Self>> {
        let text = place::read(&place.awaited_filters())?;
        Ok(text.map(|it| serde_json::from_slice(&it).unwrap_or_default()))
    }
}

/// Makes Postfix defer all mail, if this server waits for its filters.
pub async fn hold(place: &Place) -> Result {
    if place.awaited_filters().exists() && set_hold(true).await? {
        reload(place).await?;
    }
    Ok(())
}

/// Lets Postfix accept mail with the filters that it has now.
pub async fn release(place: &Place) -> Result {
    set_hold(false).await?;
    reload(place).await?;
    place::forget(&place.awaited_filters())
}

/// Waits for the upkeep service of a new server, and reports on standard error whether Postfix accepts mail.
pub async fn report(place: &Place) -> Result {
    if !place.awaited_filters().exists() {
        return Ok(());
    }
    let end = Instant::now() + PATIENCE;
    while let Some(Wait { tasks, .. }) = Wait::read(place)? {
        if !tasks.is_empty() || Instant::now() >= end {
            let failure = Failure { why: tasks, ..Failure::new(Exit::Failed, DEFERRING) };
            warn(&failure.next("dagctl status").to_string());
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    warn("Postfix has the other servers' filters, and accepts mail.");
    Ok(())
}

/// Publishes this server's filters, or takes the next step towards those of the others. Fails while mail is deferred.
pub async fn follow(place: &Place, round: &Round) -> Result {
    let name = Holdings::find(place).name;
    let own = Filters::read(place).await?;
    let Some(old) = Wait::read(place)? else {
        if round.members.iter().all(|it| it.name != name) {
            return Ok(());
        }
        return Store::of(place).put(&format!("{PREFIX}{name}"), true, encode(&own)).await;
    };
    let deferring = Failure::new(Exit::Failed, DEFERRING);
    let mut wait = Wait { copied: old.copied, tasks: Vec::new() };
    let mut is_settled = true;
    if old.copied.is_none_or(|count| own.scanners.len() < count) {
        let source = choose(&name, round, &Store::of(place).all()?);
        let source = source.map_err(|why| deferring.clone().why(why))?;
        if let Some((server, filters)) =
            source.filter(|it| it.1.scanners.len() >= own.scanners.len())
        {
            wait.tasks = filters.obstacles(place, &server);
            if wait.tasks.is_empty() {
                filters.install(place, &own).await?;
                reload(place).await?;
                tracing::info!(server, "copied the filter configuration of another server");
                wait.copied = Some(filters.scanners.len());
                // The spool's task also edits the lists of milters, so the next round counts them again.
                is_settled = filters.scanners.is_empty();
            }
        }
    }
    if wait.tasks.is_empty() && is_settled {
        let queue = run(&["postconf", "-xh", "queue_directory"]).await?;
        for scanner in &own.scanners {
            wait.tasks.extend(check(scanner, Path::new(queue.trim())).await);
        }
        if wait.tasks.is_empty() {
            tracing::info!("Postfix has its filters, and accepts mail");
            return release(place).await;
        }
    }
    if wait != old {
        place::write(&place.awaited_filters(), &encode(&wait), Access::mode(0o600))?;
    }
    deferring.if_any(wait.tasks)
}

/// The server with the most scanners, and its filters. None if no server has a Postfix. An error says what is unknown.
fn choose(
    name: &str,
    round: &Round,
    files: &[SharedFile],
) -> Result<Option<(String, Filters)>, String> {
    let others = Vec::from_iter(round.members.iter().filter(|it| !it.witness && it.name != name));
    let mut known: BTreeMap<&str, (u64, Filters)> = BTreeMap::new();
    // The file under this server's own name is that of the machine that it replaces.
    for server in others.iter().map(|it| it.name.as_str()).chain([name]) {
        let file = files.iter().find(|it| it.name.strip_prefix(PREFIX) == Some(server));
        known.extend(file.and_then(|file| {
            let filters = serde_json::from_slice::<Filters>(&file.content).ok()?;
            Some((server, (file.version, filters)))
        }));
    }
    let is_missing = |listed: &SharedFile| {
        listed.name.starts_with(PREFIX)
            && !files.iter().any(|it| it.name == listed.name && it.version >= listed.version)
    };
    if round.reports().flat_map(|it| &it.files).any(is_missing) {
        return Err("their configuration has not arrived yet".into());
    }
    for member in others.iter().filter(|it| !known.contains_key(it.name.as_str())) {
        let report = round.reports().find(|it| it.name == member.name);
        let postfix = report.and_then(|it| it.postfix.as_ref());
        let is_new = postfix.is_some_and(|it| it.settings.contains_key(AWAITS_FILTERS));
        // Only a current report shows that the server has no files of others either.
        let has_none = member.has_postfix == Some(false) && (report.is_some() || !known.is_empty());
        let is_explained = has_none || (is_new && !known.is_empty());
        if !is_explained {
            let server = &member.name;
            return Err(format!(
                "the configuration of {server} is not known; start or upgrade holdfast-upkeep there, or run {OVERRIDE}"
            ));
        }
    }
    let best = known.into_iter().max_by_key(|(_, (version, it))| (it.scanners.len(), *version));
    Ok(best.map(|(server, (_, filters))| (server.to_owned(), filters)))
}

/// What the operator has to do, unless the scanner responds.
async fn check(scanner: &str, queue: &Path) -> Option<String> {
    let (kind, address) = scanner.split_once(':').unwrap_or_default();
    if !["inet", "unix", "local"].contains(&kind) {
        return Some(format!("set up the content filter {scanner}, and then run {OVERRIDE}"));
    }
    let in_chroot = queue.join(address.trim_start_matches('/'));
    let greeting = async {
        match kind {
            "inet" => negotiate(TcpStream::connect(address).await?).await,
            _ if in_chroot.exists() => negotiate(UnixStream::connect(&in_chroot).await?).await,
            _ => negotiate(UnixStream::connect(address).await?).await,
        }
    };
    let responds = matches!(tokio::time::timeout(SCANNER_TIME, greeting).await, Ok(Ok(true)));
    (!responds).then(|| format!("install or start the milter at {scanner}, which does not respond"))
}

/// A milter that is still starting already accepts connections.
async fn negotiate(mut milter: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<bool> {
    milter.write_all(NEGOTIATION).await?;
    let mut start = [0; 5];
    milter.read_exact(&mut start).await?;
    Ok(start[4] == b'O')
}

async fn reload(place: &Place) -> Result {
    if let Some(settings) = settings(place).await?
        && is_running(&settings).await?
    {
        run(&["postfix", "reload"]).await?;
    }
    Ok(())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers can be written")
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{HeardMachine, MachineReport, Member, PostfixState};

    use super::*;

    fn file(server: &str, version: u64, scanners: &[&str]) -> SharedFile {
        let content = encode(&serde_json::json!({ "scanners": scanners })).into();
        SharedFile { name: format!("{PREFIX}{server}"), version, secret: true, content }
    }

    /// The choice of `new`. Each other server is `silent`, or has `no Postfix`, or one that `runs` or `waits`.
    fn choice(states: &[&str], listed: &[SharedFile], files: &[SharedFile]) -> Option<String> {
        let mut round = Round::default();
        for (at, state) in states.iter().enumerate() {
            let name = format!("n{}", at + 1);
            let has_postfix = (*state != "silent").then_some(*state != "no Postfix");
            round.members.push(Member { name: name.clone(), has_postfix, ..Default::default() });
            let mut postfix = PostfixState::default();
            postfix.settings.extend((*state == "waits").then(|| (AWAITS_FILTERS.to_owned(), 1)));
            let postfix = (*state != "no Postfix").then_some(postfix);
            let report =
                MachineReport { name, postfix, files: listed.to_vec(), ..Default::default() };
            let report = (*state != "silent").then_some(report);
            round.machines.push(HeardMachine { report, ..Default::default() });
        }
        Some(choose("new", &round, files).ok()?.map_or_else(|| "nobody".into(), |it| it.0))
    }

    #[test]
    fn the_server_with_the_most_scanners_is_copied() {
        let files = [file("n1", 1, &["inet:a:1"]), file("n2", 2, &[]), file("new", 3, &[])];
        assert_eq!(choice(&["silent", "runs"], &files, &files).as_deref(), Some("n1"));
        assert_eq!(choice(&["runs", "waits"], &[], &files[..1]).as_deref(), Some("n1"));
        assert_eq!(choice(&["no Postfix"], &[], &files[2..]).as_deref(), Some("new"));
        assert_eq!(choice(&["no Postfix"], &[], &[]).as_deref(), Some("nobody"));
    }

    #[test]
    fn an_unknown_configuration_never_counts_as_no_filter() {
        let files = [file("n1", 1, &[])];
        for state in ["silent", "runs", "waits"] {
            assert_eq!(choice(&[state], &[], &[]), None, "{state}");
        }
        assert_eq!(choice(&["runs", "silent"], &files, &files), None);
        assert_eq!(choice(&["runs"], &[file("n1", 2, &[])], &files), None);
        assert_eq!(choice(&["no Postfix"], &[file("new", 1, &[])], &[]), None);
        let unreadable = SharedFile { content: "?".into(), ..file("n1", 1, &[]) };
        assert_eq!(choice(&["runs"], &[], &[unreadable]), None);
    }
}
