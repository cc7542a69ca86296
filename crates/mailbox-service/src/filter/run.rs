//! One recipient's scripts, run against this node's copies of its database and of the directory.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use dag_api::Problem;
use dag_node::request::status;
use dag_node::store::machine::{ReadFault, View};
use dag_types::DatabaseId;
use directory::accounts::routing::{self, Spelling};
use directory::accounts::{self, Target, scripts};
use mail_mime::fields;
use mail_mime::naming::Naming;
use mail_sieve::{Action, Envelope, Environment, Error, Owner, Plan, Script, Step};
use mailbox::query;
use storage::state::{StateError, StateRead};

use super::CompiledScripts;
use super::plan::{self, Decision};
use crate::{Place, names};

/// The name of a script that is only tried.
const TRIAL: &str = "(tested)";
/// Work for compiling one byte. A first attempt leaves long scripts to the second.
const WORK_PER_BYTE: u64 = 150;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is running a script. A panic then costs that run, and must not end the node: every copy would
/// meet the same message in turn.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// None if the work has panicked.
pub(crate) fn contained<T>(work: impl FnOnce() -> T) -> Option<T> {
    IS_CONTAINED.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(false);
    result.ok()
}

#[derive(Clone)]
pub struct Run {
    pub(crate) place: Place,
    pub view: Arc<dyn StateRead>,
    pub directory: Option<Arc<dyn StateRead>>,
    pub compiled: Arc<CompiledScripts>,
    pub message: Bytes,
    /// What the mailbox and the directory know is filled in.
    pub envelope: Envelope,
    pub naming: Naming,
    /// Takes the place of the active script.
    pub trial: Option<String>,
}

impl Run {
    /// None if the message is simply kept, or the mailbox has had this delivery.
    pub fn decide(mut self, work: u64) -> Result<Option<Decision>, Problem> {
        let (view, Place { database, mailbox }) = (self.view.clone(), self.place);
        let (view, fault) = (View(&*view), |fault: ReadFault| status::fault(&fault, database));
        if query::find_delivery(&view, mailbox, &self.envelope.delivery_id)
            .map_err(fault)?
            .is_some()
        {
            return Ok(None);
        }
        let active = query::active_script(&view, mailbox).map_err(fault)?;
        let active = self.trial.as_ref().map(|_| TRIAL.into()).or(active);
        let [before, after] = scripts::AUTOMATIC.map(|name| Some((Owner::Operator, name)));
        let order = Vec::from_iter(
            [before, active.as_deref().map(|it| (Owner::User, it)), after].into_iter().flatten(),
        );
        self.complete_envelope()?;
        let mut surroundings =
            Surroundings { run: &self, work, problem: None, is_exhausted: false };
        let plan = contained(|| {
            mail_sieve::filter(&order, &self.message, &self.envelope, &mut surroundings, work)
        });
        let mut plan = plan.unwrap_or_else(|| {
            tracing::error!(mailbox_id = %mailbox, "the Sieve interpreter has panicked, so the message is kept; report this");
            let failed = Action::Failed("the interpreter has failed with this message".into());
            let keep = Action::Store { folder: None, flags: Vec::new(), header: None };
            Plan { steps: [failed, keep].map(|action| Step { script: None, line: 0, action }).into(), ..Plan::default() }
        });
        plan.is_exhausted |= surroundings.is_exhausted;
        match surroundings.problem {
            Some(problem) => Err(problem),
            None => {
                plan::of(plan, view, (mailbox, &self.naming), self.message.len()).map_err(fault)
            }
        }
    }

    fn complete_envelope(&mut self) -> Result<(), Problem> {
        let (envelope, id) = (&mut self.envelope, self.place.mailbox);
        if let Some(view) = self.directory.as_deref().map(View) {
            let fault = |fault| status::directory_fault(&fault);
            let record = directory::query::by_id(&view, id).map_err(fault)?;
            envelope.addresses.extend(
                record
                    .into_iter()
                    .flat_map(|it| [it.address].into_iter().chain(it.other_addresses)),
            );
            envelope.is_disabled =
                accounts::account(&view, &id.0).map_err(fault)?.is_some_and(|it| it.disabled);
        }
        // No mail can come from the address of a catch-all mailbox.
        envelope.addresses.retain(|it| !it.starts_with("*@"));
        if envelope.recipient.is_empty() {
            envelope.recipient = envelope.addresses.first().cloned().unwrap_or_default();
        }
        envelope.spam_percent =
            if envelope.is_spam { Some(100) } else { spam_percent(&self.message) };
        Ok(())
    }
}

/// How near the score of Rspamd or SpamAssassin is to the limit that the same field names.
fn spam_percent(message: &[u8]) -> Option<u8> {
    let header = &message[..message.len().min(mail_mime::limits::HEADER_BYTES)];
    let field = fields::all(header).find(|it| it.is("X-Spamd-Result") || it.is("X-Spam-Status"))?;
    let text = String::from_utf8_lossy(&field.unfolded()).into_owned();
    let mut numbers = text.split(['[', ']', '=', ' ', ',']).filter_map(|it| it.parse::<f64>().ok());
    let (score, limit) = (numbers.next()?, numbers.next().filter(|it| *it > 0.0)?);
    Some((100.0 * score / limit).clamp(0.0, 99.0) as u8)
}

/// What scripts ask for. A copy that cannot be read defers the delivery, and is never taken for an empty one.
struct Surroundings<'r> {
    run: &'r Run,
    work: u64,
    problem: Option<Problem>,
    is_exhausted: bool,
}

impl Surroundings<'_> {
    fn of_mailbox<T: Default>(&mut self, read: impl FnOnce(View<'_>) -> Result<T, ReadFault>) -> T {
        let found =
            read(View(&*self.run.view)).map_err(|it| status::fault(&it, self.run.place.database));
        found.unwrap_or_else(|problem| self.fail(problem))
    }

    fn of_directory<T: Default>(
        &mut self,
        read: impl FnOnce(View<'_>) -> Result<T, dag_types::change::Fault<StateError>>,
    ) -> T {
        let found = self.run.directory.as_deref().map(|view| read(View(view)));
        let found = found
            .transpose()
            .map_err(|it| status::directory_fault(&it).database(DatabaseId::DIRECTORY));
        found.map(Option::unwrap_or_default).unwrap_or_else(|problem| self.fail(problem))
    }

    fn fail<T: Default>(&mut self, problem: Problem) -> T {
        self.problem = Some(problem);
        T::default()
    }
}

impl Environment for Surroundings<'_> {
    fn script(&mut self, owner: Owner, name: &str) -> Option<Result<Arc<Script>, Error>> {
        let mailbox = self.run.place.mailbox;
        let text = match (owner, &self.run.trial) {
            (Owner::User, Some(text)) if name == TRIAL => text.clone(),
            (Owner::User, _) => self.of_mailbox(|view| query::get_script(&view, mailbox, name))?,
            (Owner::Operator, _) => self.of_directory(|view| scripts::text(&view, name))?,
        };
        let compiled = self.run.compiled.get(&text, (self.work / WORK_PER_BYTE) as usize);
        self.is_exhausted |= compiled.is_none();
        Some(compiled.unwrap_or_else(|| Err("the script needs too much work".into())))
    }

    fn has_folder(&mut self, path: Option<&str>, special_use: Option<&str>) -> bool {
        let (mailbox, path) = (self.run.place.mailbox, path.map(|it| self.run.naming.path(it)));
        self.of_mailbox(|view| {
            let at_path = path.map(|it| plan::folder_at(view, mailbox, &it)).transpose()?;
            let with_use =
                special_use.map(|it| plan::folder_with_use(view, mailbox, it)).transpose()?;
            Ok(match (at_path, with_use) {
                (Some(one), Some(other)) => one.is_some() && one == other,
                (one, other) => one.or(other).flatten().is_some(),
            })
        })
    }

    fn has_mark(&mut self, id: &[u8; 16]) -> bool {
        let (mailbox, now_ms) =
            (self.run.place.mailbox, self.run.envelope.now.unsigned_abs() * 1_000);
        self.of_mailbox(|view| query::has_mark(&view, mailbox, id, now_ms))
    }

    /// The same addresses that the user may send as through Postfix.
    fn may_send_as(&mut self, address: &str) -> bool {
        let envelope = &self.run.envelope;
        let target =
            Target { address: address.into(), folded: names::address(address).to_lowercase() };
        let other_forms = |name: &str| names::addresses(name).split_off(1);
        let spelling = Spelling { delimiters: &envelope.delimiters, other_forms: &other_forms };
        let owners =
            self.of_directory(|view| Ok(routing::resolve(&view, &target, &spelling)?.owners));
        envelope.addresses.first().is_some_and(|own| owners.contains(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_contained_only_within_a_run() {
        assert_eq!(contained(is_contained), Some(true));
        assert_eq!(contained(|| panic!("a fault of the interpreter")), None::<()>);
        assert!(!is_contained());
    }

    #[test]
    fn the_score_of_either_spam_filter_is_read() {
        for (field, expected) in [
            ("X-Spamd-Result: default: False [3.00 / 15.00];\r\n\tR_SPF(-0.20)[1]", Some(20)),
            ("X-Spam-Status: No, score=-1.2 required=5.0 tests=A", Some(0)),
            ("X-Spam-Status: No, score=7 required=5", Some(99)),
            ("X-Spam-Status: No, score=1.0", None),
            ("Subject: score=1 required=2", None),
        ] {
            assert_eq!(spam_percent(format!("{field}\r\n\r\n").as_bytes()), expected, "{field}");
        }
    }
}
