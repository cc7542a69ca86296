//! A batch is first evaluated on a linearizable view, with the state machine that would apply it. That is the whole of
//! a dry run. Only the items that change something are then proposed, so a batch without changes writes no log entry
//! and no audit row.

use std::collections::BTreeSet;
use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::admission::Kind;
use dag_node::store::machine::View;
use dag_types::{LogId, MailboxId};
use directory::accounts::routing::ADDRESSES_MAX;
use directory::accounts::{Effect, ItemResult, ItemResults, Refusal};
use directory::{Command, Order, Outcome};
use prost::Message as _;
use tokio::time::Instant;

use super::super::{MailboxServer, unexpected};
use super::{DIRECTORY, Fault, input};

/// An item with its latest result, or why it has failed outside the directory.
pub(super) type Slot<T> = Result<(T, ItemResult), Problem>;

pub(super) struct Batch<T> {
    pub slots: Vec<Slot<T>>,
    pub added_domains: BTreeSet<String>,
}

pub(super) fn is_change(result: &ItemResult) -> bool {
    !matches!(result.effect(), Effect::Refused | Effect::Unchanged)
}

impl<T: Clone> Batch<T> {
    /// Finds what the valid items would do, and changes nothing.
    pub(super) fn evaluate(
        view: &View<'_>,
        at_ms: u64,
        items: Vec<Result<T, Problem>>,
        order: impl Fn(Vec<T>) -> Order,
    ) -> Result<Self, Fault> {
        let slots = items.into_iter().map(|item| item.map(|item| (item, ItemResult::default())));
        let mut batch = Self { slots: slots.collect(), added_domains: BTreeSet::new() };
        let command = Command { at_ms, stamp: None, order: Some(order(batch.select(|_| true))) };
        match directory::apply(view, LogId::default(), &command)?.response.outcome {
            Some(Outcome::Items(results)) => batch.update(|_| true, results),
            _ => return Err(Fault::UnknownCommand),
        }
        Ok(batch)
    }

    /// The items whose latest results are wanted.
    pub(super) fn select(&self, is_wanted: impl Fn(&ItemResult) -> bool) -> Vec<T> {
        let slots = self.slots.iter().flatten();
        slots.filter(|(_, result)| is_wanted(result)).map(|(item, _)| item.clone()).collect()
    }

    fn update(&mut self, is_wanted: impl Fn(&ItemResult) -> bool, results: ItemResults) {
        let sent = self.slots.iter_mut().flatten().filter(|(_, result)| is_wanted(result));
        sent.zip(results.items).for_each(|((_, result), new)| *result = new);
        self.added_domains.extend(results.added_domains);
    }

    /// The counts for the audit log, such as `2 created, 1 removed`.
    pub(super) fn summary(&self) -> String {
        let effects = self.slots.iter().flatten().map(|(_, result)| api_effect(result.effect()));
        let counts = [
            (api::Effect::Created, "created"),
            (api::Effect::Changed, "changed"),
            (api::Effect::Removed, "removed"),
        ];
        let counts =
            counts.map(|(kind, word)| (effects.clone().filter(|it| *it == kind).count(), word));
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        counts.map(|(count, word)| format!("{count} {word}")).collect::<Vec<_>>().join(", ")
    }

    /// The result of each item. `noun` names an item in errors.
    pub(super) fn results(&self, noun: &str) -> Vec<Result<api::ItemResult, Problem>> {
        let result = |slot: &Slot<T>| {
            let (_, result) = slot.as_ref().map_err(Problem::clone)?;
            if result.effect() == Effect::Refused {
                return Err(refusal(result, noun));
            }
            let mailbox = MailboxId::from_slice(&result.mailbox);
            Ok(api::ItemResult {
                effect: api_effect(result.effect()).into(),
                mailbox_id: mailbox.map(|id| id.to_string()).unwrap_or_default(),
                database_id: result.database,
                version: result.version,
                ..api::ItemResult::default()
            })
        };
        self.slots.iter().map(result).collect()
    }

    /// The same as a response has them.
    pub(super) fn api_results(&self, noun: &str) -> Vec<api::ItemResult> {
        let failed = |problem: Problem| api::ItemResult {
            failure: Some(problem.to_failure()),
            ..api::ItemResult::default()
        };
        self.results(noun).into_iter().map(|result| result.unwrap_or_else(failed)).collect()
    }
}

impl MailboxServer {
    /// Proposes the wanted items, and replaces their results. Returns the entry's token, if there was any such item.
    pub(super) async fn propose_items<T: Clone>(
        &self,
        batch: &mut Batch<T>,
        is_wanted: fn(&ItemResult) -> bool,
        order: impl Fn(Vec<T>) -> Order,
        end: Instant,
    ) -> Result<Option<api::CommitToken>, Problem> {
        let items = batch.select(is_wanted);
        let count = items.len();
        if count == 0 {
            return Ok(None);
        }
        let command = self.node.directory_command(order(items)).encode_to_vec();
        // A single account can be disabled even when the disk is nearly full.
        let kind = if count == 1 { Kind::Relief } else { Kind::Write };
        let _permit = self.node.admit(DIRECTORY, kind, command.len() as u64)?;
        let answer = self.node.propose(DIRECTORY, "", command, self.step_deadline(end)).await?;
        match directory::Response::decode(answer.reply).ok().and_then(|it| it.outcome) {
            Some(Outcome::Items(results)) if results.items.len() == count => {
                batch.update(is_wanted, results);
                Ok(Some(answer.token.into()))
            }
            _ => Err(unexpected(DIRECTORY)),
        }
    }
}

fn api_effect(effect: Effect) -> api::Effect {
    match effect {
        Effect::Refused => api::Effect::Unspecified,
        Effect::Unchanged => api::Effect::Unchanged,
        Effect::Created | Effect::Reserved => api::Effect::Created,
        Effect::Changed => api::Effect::Changed,
        Effect::Removed => api::Effect::Removed,
    }
}

fn refusal(result: &ItemResult, noun: &str) -> Problem {
    let failed = |check: &str, text: &str| Problem::new(Reason::CheckFailed, text).check(check);
    let later =
        |text: &str| Problem::new(Reason::Overloaded, text).retry_after(Duration::from_millis(100));
    match result.refusal() {
        Refusal::Invalid => input::invalid("address", format!("the {noun} has an invalid name")),
        Refusal::Exists => failed("exists", &format!("the {noun} exists already")),
        Refusal::NotFound => failed("not-found", &format!("there is no such {noun}")),
        Refusal::Version => failed(
            "version",
            &format!("the {noun} was changed in the meantime; read it and try again"),
        ),
        Refusal::DomainNotHosted => input::not_hosted(),
        Refusal::MailboxDeleted => {
            let text = "the address belongs to a deleted mailbox; undelete or purge it first";
            failed("mailbox-deleted", text)
        }
        Refusal::BeingMade => later("another request is creating a mailbox with this address"),
        Refusal::NoDatabase => {
            Problem::new(Reason::DatabaseNotFound, "no database can take the new mailbox")
                .next("dagctl db list")
        }
        Refusal::AppPasswords => input::too_many_app_passwords(),
        Refusal::Loop => {
            let text = format!(
                "mail would go round in a loop, because {} leads back to this forward; change that \
                 forward, or give the target a mailbox first",
                result.through
            );
            failed("forward-loop", &text)
        }
        Refusal::TooManyTargets => {
            let text = format!("the forward would lead to more than {ADDRESSES_MAX} addresses");
            failed("forward-size", &text)
        }
        Refusal::TooManyScripts => {
            let text = format!(
                "the operator can have {} scripts; remove one first",
                directory::accounts::scripts::SCRIPTS_MAX
            );
            Problem::new(Reason::LimitExceeded, text).check("scripts")
        }
        Refusal::Postponed => later("the request has too many targets; send this forward again"),
    }
}
