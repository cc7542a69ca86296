//! Lists, changes and tries the Sieve scripts of a mailbox.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason, limits};
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::{LogId, MailboxId};
use mailbox::command::{ChangeScript, Content, Deliver, Parsed, Recipient, id_bytes};
use mailbox::{Command, Outcome, query};
use tokio::time::Instant;

use super::filter::{api_note, contained};
use super::{Carried, MailboxServer, Place, Seen, actor, owned_mailbox, unexpected};

impl MailboxServer {
    pub(super) async fn scripts(
        &self,
        request: api::ListScriptsRequest,
        deadline: Instant,
    ) -> Result<api::ListScriptsResponse, Problem> {
        let (place, actor) =
            (self.database_of(request.mailbox.as_ref())?, actor(request.mailbox.as_ref()));
        let name = request.name;
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            owned_mailbox(view, place, &actor)?;
            let active = query::active_script(&view, place.mailbox)?;
            let all =
                query::list_scripts(&view, place.mailbox)?.into_iter().map(|it| api::Script {
                    size: it.text.len() as u64,
                    active: active.as_ref() == Some(&it.name),
                    text: if name.is_empty() { String::new() } else { it.text },
                    name: it.name,
                });
            Ok(select(all, &name)?)
        });
        let Seen { value: scripts, token, staleness } = read.await?;
        let extensions = mail_sieve::EXTENSIONS.map(Into::into).into();
        Ok(api::ListScriptsResponse { scripts, token, staleness, extensions })
    }

    pub(super) async fn edit_script(
        &self,
        request: api::ChangeScriptRequest,
        deadline: Instant,
    ) -> Result<api::ChangeScriptResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let text = match request.change() {
            api::ScriptChange::Save | api::ScriptChange::Add => {
                if !request.unchecked {
                    self.check_script(place.mailbox, &request.text, deadline).await?;
                }
                request.text
            }
            api::ScriptChange::Rename => request.new_name,
            _ => String::new(),
        };
        let (mailbox_id, change, name) = (id_bytes(place.mailbox), request.change, request.name);
        let change = ChangeScript { mailbox_id, change, name, text, activates: request.activate };
        if request.dry_run {
            let done = self.check_change(request.mailbox.as_ref(), place, change.into(), deadline);
            return done.await.map(|token| api::ChangeScriptResponse { token, replayed: false });
        }
        let carried =
            self.carry_out_for(request.mailbox.as_ref(), &request.request_id, change, deadline);
        let Carried { token, replayed, .. } = carried.await?;
        Ok(api::ChangeScriptResponse { token: Some(token.into()), replayed })
    }

    /// Compiles a script in its mailbox's turn.
    pub(super) async fn check_script(
        &self,
        mailbox: MailboxId,
        text: &str,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let too_large = |it| status::mailbox(&it, dag_types::DatabaseId(0));
        mailbox::limits::SCRIPT_BYTES.check(text.len()).map_err(too_large)?;
        let (scripts, text) = (self.filters.compiled.clone(), text.to_owned());
        let compile = move |_: &_| contained(|| scripts.get(&text, usize::MAX)).flatten();
        let invalid =
            |why: &str| Problem::new(Reason::InvalidRequest, why).check(Problem::SCRIPT_INVALID);
        match self.pools.searches.turn_before(mailbox, deadline).await?.run(compile).await? {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(invalid(&error.to_string()).current(error.line)),
            None => Err(invalid("the compiler has failed with this script")),
        }
    }

    /// Fails as an operation would, and changes nothing. A client accepts no response without the token.
    pub(super) async fn check_change(
        &self,
        mailbox: Option<&api::MailboxRef>,
        place: Place,
        operation: mailbox::Operation,
        deadline: Instant,
    ) -> Result<Option<api::CommitToken>, Problem> {
        let command = Command::new("dry-run", self.node.wall(), operation);
        let seen = self.outcome_of(place, command.on_behalf_of(actor(mailbox)), deadline).await?;
        match seen.value {
            Some(Outcome::Rejected(why)) => Err(status::mailbox(&why, place.database)),
            _ => Ok(seen.token),
        }
    }

    /// Applies a command to a snapshot, so that a dry run has the result of the real rules.
    async fn outcome_of(
        &self,
        place: Place,
        command: Command,
        deadline: Instant,
    ) -> Result<Seen<Option<Outcome>>, Problem> {
        let applied = move |view: View<'_>| {
            Ok(mailbox::apply(&view, LogId::default(), &command)?.response.outcome)
        };
        self.read(place, None, deadline, applied).await
    }

    pub(super) async fn try_script(
        &self,
        request: api::TestScriptRequest,
        deadline: Instant,
    ) -> Result<api::TestScriptResponse, Problem> {
        let (place, actor) =
            (self.database_of(request.mailbox.as_ref())?, actor(request.mailbox.as_ref()));
        if request.content.len() > limits::SINGLE_FRAME_BYTES_MAX {
            return Err(BadMessage { field: "content", wanted: "at most 1 MiB" }.into());
        }
        let check = move |view: View<'_>| owned_mailbox(view, place, &actor).map(drop);
        let token = self.read(place, None, deadline, check).await?.token;
        if let Some(text) = &request.text {
            self.check_script(place.mailbox, text, deadline).await?;
        }
        if request.content.is_empty() {
            return Ok(api::TestScriptResponse { notes: Vec::new(), token });
        }
        let mut run =
            self.filter_run(place, &request.content, &request.filter.unwrap_or_default())?;
        (run.envelope.sender, run.envelope.recipient) =
            (request.envelope_from, request.envelope_to);
        (run.envelope.delivery_id, run.trial) = (self.node.new_id(), request.text);
        let delivery_id = run.envelope.delivery_id.clone();
        let Some(decision) = self.decide(run, deadline).await? else {
            let keep =
                api::FilterNote { action: api::FilterAction::Store.into(), ..Default::default() };
            return Ok(api::TestScriptResponse { notes: vec![keep], token });
        };
        let crc32 = crc32fast::hash(&request.content);
        let content = Content::new(request.content, crc32, Parsed::default());
        let recipients =
            vec![Recipient { plan: Some(decision.plan), ..Recipient::new("", place.mailbox) }];
        let versions = vec![content.clone(); decision.headers.len()];
        let delivery = Deliver { delivery_id, recipients, versions, content, ..Deliver::default() };
        let command = Command::new("", self.node.wall(), delivery.into());
        let Some(Outcome::Delivered(mut delivered)) =
            self.outcome_of(place, command, deadline).await?.value
        else {
            return Err(unexpected(place.database));
        };
        let result = delivered.results.pop().unwrap_or_default();
        match result.rejection.filter(|_| result.notes.is_empty()) {
            Some(rejection) => Err(status::mailbox(&rejection, place.database)),
            None => Ok(api::TestScriptResponse {
                notes: result.notes.iter().map(api_note).collect(),
                token,
            }),
        }
    }
}

/// All scripts, or the one with this name.
pub(super) fn select(
    all: impl Iterator<Item = api::Script>,
    name: &str,
) -> Result<Vec<api::Script>, Problem> {
    let found = Vec::from_iter(all.filter(|it| name.is_empty() || it.name == name));
    match found.is_empty() && !name.is_empty() {
        true => Err(Problem::new(Reason::CheckFailed, "there is no script with this name")
            .check(Problem::SCRIPT_NOT_FOUND)
            .current(name)),
        false => Ok(found),
    }
}
