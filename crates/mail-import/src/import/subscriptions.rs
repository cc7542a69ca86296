//! Brings the subscriptions of a source, and their later changes.
//!
//! A record has those of the last run. Only what has changed at the source since then is applied, so a later run does
//! not undo what the user has changed here. Without the record, nothing is unsubscribed.

use std::collections::BTreeSet;
use std::path::Path;

use dag_admin::folders::Folders;
use dag_client::v1::ListSubscriptionsRequest;
use dag_client::{Client, Error};

use super::brought::{load, record, save};
use super::names::adapt;
use super::report::{Mode, Report};

type Paths = BTreeSet<Vec<String>>;

/// The subscriptions of a source.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// Those of its folders. They wait until the mailbox has the folder.
    pub folders: Paths,
    /// Names that have no folder there.
    pub names: Paths,
    /// A verification fails for a subscription that differs, instead of only naming it.
    pub are_verified: bool,
}

/// The mailbox that gets them.
pub struct Subscriber<'a> {
    pub client: &'a Client,
    pub address: &'a str,
    /// Its ID, unless it does not exist yet.
    pub mailbox: Option<&'a str>,
    pub records: &'a Path,
    /// Identifies the source in later runs.
    pub source: &'a str,
    pub mode: Mode,
    pub excludes: &'a dyn Fn(&[String]) -> bool,
}

impl Subscriber<'_> {
    /// Is called after the folders have been made. A source without any subscription changes nothing, because it may
    /// have been emptied.
    pub async fn follow(&self, source: &Subscriptions, report: &mut Report) -> Result<(), Error> {
        let Self { client, address, mode, .. } = *self;
        let has_any = !(source.folders.is_empty() && source.names.is_empty());
        let Some(mailbox) = self.mailbox.filter(|_| has_any) else { return Ok(()) };
        let folders = Folders::read(client, address).await?;
        let names = client.subscriptions(address, ListSubscriptionsRequest::default()).await?.paths;
        let made =
            source.folders.iter().map(|path| adapt(path)).filter(|it| folders.find(it).is_some());
        let now: Paths = made.chain(source.names.iter().map(|path| adapt(path))).collect();
        let file = record(self.records, address, self.source).with_extension("subscriptions");
        let mut known: Paths = load(&file, mailbox).unwrap_or_default();
        let changed: Vec<_> = now.symmetric_difference(&known).cloned().collect();
        for levels in changed.into_iter().filter(|levels| !(self.excludes)(levels)) {
            let (path, wanted) = (levels.join("/"), now.contains(&levels));
            let has =
                folders.find(&levels).map_or_else(|| names.contains(&path), |it| it.subscribed);
            let what =
                format!("{}the subscription of {path}", if wanted { "" } else { "the end of " });
            let differs = "it differs in the mailbox".to_owned();
            match mode {
                _ if has == wanted => {}
                Mode::Verify if source.are_verified => report.fail(what, differs),
                Mode::Verify => report.not_applied.push((what, differs)),
                Mode::Plan => {
                    report.applied.push(what);
                    report.planned_subscriptions += 1;
                }
                Mode::Import => match folders.subscribe(&path, wanted).await {
                    Ok(()) => report.applied.push(what),
                    Err(error) if error.problem().is_none() => return Err(error),
                    Err(error) => {
                        report.not_applied.push((what, error.to_string()));
                        continue;
                    }
                },
            }
            if !known.remove(&levels) {
                known.insert(levels);
            }
        }
        if mode == Mode::Import {
            // Without the record, the next run only subscribes again.
            let _ = save(&file, mailbox, &known);
        }
        Ok(())
    }
}
