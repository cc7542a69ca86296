//! Where a mailbox is.
//!
//! Every data node has a copy of the directory and answers from it, as old as it may be: what is
//! out of date sends a caller to a node that refuses, never to a wrong delivery. That a mailbox is
//! nowhere is said by the directory's active copy alone, because front ends bounce mail on that
//! word.

use active_manager::control::{LineageLink, LinkKind};
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_api::{Problem, Reason, Token};
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::{calls, status};
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId, NodeId, parking, probe};
use directory::address::Address;
use directory::{MailboxRecord, query};
use storage::state::StateRead;
use tokio::time::Instant;

use super::audit::AboutMail;
use super::{MailboxServer, Place, restoring};
use crate::names;

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;
/// No valid request names more mailboxes.
const LOOKUPS_MAX: usize = dag_api::limits::RECIPIENTS_MAX;

/// What is looked for.
enum Wanted {
    /// In each form that it may be stored in.
    Address(Vec<Address>),
    Id(MailboxId),
}

impl Wanted {
    /// Gateways of every release ask for this address, and are ready only if the directory says that it is unknown.
    fn is_readiness_check(&self) -> bool {
        let is_it = |form: &Address| form.as_str() == "ready@holdfast.invalid";
        matches!(self, Self::Address(forms) if forms.iter().any(is_it))
    }

    fn is_catch_all(&self) -> bool {
        matches!(self, Self::Address(forms) if forms.iter().any(|it| it.as_str().starts_with("*@")))
    }

    /// The database, if its probe mailbox is wanted.
    fn probed_database(&self) -> Option<DatabaseId> {
        match self {
            Self::Address(forms) => probe::database_of_address(forms.first()?.as_str()),
            Self::Id(id) => probe::database_of_mailbox(&id.0)
                .filter(|database| *database >= DatabaseId::FIRST_MAILBOX_DATABASE),
        }
    }
}

impl MailboxServer {
    pub(super) async fn locate(
        &self,
        request: api::LocateMailboxRequest,
        deadline: Instant,
    ) -> Result<api::LocateMailboxResponse, Problem> {
        let wanted = wanted(request.mailbox)?;
        if matches!(&wanted, Wanted::Address(forms) if forms.iter().any(|it| it.as_str() == probe::NOBODY))
        {
            calls::of_probe();
        }
        if let Some(database) = wanted.probed_database() {
            calls::of_probe();
            return Box::pin(self.locate_probe(database, deadline)).await;
        }
        let node = &self.node;
        let _permit = node.admit(DIRECTORY, Kind::Read, 0)?;
        if !request.authoritative {
            let group = node.group(DIRECTORY)?;
            let applied = group.status().applied.map_or(0, |at| at.index);
            // A client whose call names no mailbox learns the chain of lineages by asking for this one.
            let own = Place { database: DIRECTORY, mailbox: probe::mailbox(DIRECTORY) };
            if matches!(wanted, Wanted::Id(id) if id == own.mailbox) {
                return Ok(located(node, own, node.token(&group, applied)));
            }
            if let Some(record) = find(&*group.view(), &wanted)? {
                return Ok(located(node, place_of(&record), node.token(&group, applied)));
            }
        }
        let deferral = restoring::deferral(node);
        let reading = node.read(DIRECTORY, deadline).await?;
        let found = find(&*reading.view, &wanted)?;
        reading.still()?;
        match found {
            Some(record) => Ok(located(node, place_of(&record), reading.token)),
            None => {
                if !wanted.is_readiness_check()
                    && let Some(deferral) = deferral?
                    && (deferral.is_restore() || matches!(wanted, Wanted::Address(_)))
                {
                    return Err(restoring::deferred(deferral, wanted.is_catch_all()));
                }
                let text = "there is no such mailbox";
                Err(Problem::new(Reason::MailboxNotFound, text).database(DIRECTORY))
            }
        }
    }

    /// Fails as `LocateMailbox` does for each mailbox that a request names without its database.
    pub(super) async fn check_known(
        &self,
        request: &impl AboutMail,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let unplaced = request.mailboxes().filter(|(database, _)| *database == 0);
        let unplaced: Vec<&String> = unplaced.take(LOOKUPS_MAX).map(|(_, id)| id).collect();
        for id in unplaced {
            if known_here(&self.node, dag_api::convert::mailbox_id(id)?).is_err() {
                self.check_exists(Subject::MailboxId(id.clone()), deadline).await?;
            }
        }
        Ok(())
    }

    /// Gives a delivery without a database that of its first known recipient.
    pub(super) async fn route(
        &self,
        header: &mut api::DeliverHeader,
        deadline: Instant,
    ) -> Result<(), Problem> {
        if header.database_id != 0 || header.recipients.is_empty() {
            return Ok(());
        }
        if let Some(database) = first_known(&self.node, &*header) {
            header.database_id = database.0;
            return Ok(());
        }
        // The error applies to all recipients, and an address can outlive a mailbox ID.
        if let [only] = &header.recipients[..] {
            let subject = match only.address.is_empty() {
                true => Subject::MailboxId(only.mailbox_id.clone()),
                false => Subject::Address(only.address.clone()),
            };
            self.check_exists(subject, deadline).await?;
        }
        Err(unlocated())
    }

    async fn check_exists(&self, subject: Subject, deadline: Instant) -> Result<(), Problem> {
        let request = api::LocateMailboxRequest { mailbox: Some(subject), authoritative: true };
        // Boxed, so that the future of every call does not grow by it.
        Box::pin(self.locate(request, deadline)).await.map(drop)
    }
}

/// The database of a mailbox, by this node's own copy of the directory.
pub(super) fn known_here(node: &Node, mailbox: MailboxId) -> Result<DatabaseId, Problem> {
    if let Some(database) = probe::database_of_mailbox(&mailbox.0) {
        return Ok(database);
    }
    let group = node.group(DIRECTORY)?;
    let known = find(&*group.view(), &Wanted::Id(mailbox))?;
    known.map(|record| record.database()).ok_or_else(unlocated)
}

/// The database of the first of these mailboxes that this node's copy of the directory has.
pub(super) fn first_known(node: &Node, request: &impl AboutMail) -> Option<DatabaseId> {
    request
        .mailboxes()
        .take(LOOKUPS_MAX)
        .find_map(|(_, id)| known_here(node, id.parse().ok()?).ok())
}

/// Sends the caller to `LocateMailbox`, which has a final answer.
fn unlocated() -> Problem {
    Problem::new(Reason::MailboxMoved, "this node does not know the mailbox's database; locate it")
}

fn wanted(subject: Option<Subject>) -> Result<Wanted, Problem> {
    match subject.ok_or_else(|| super::missing("mailbox"))? {
        Subject::MailboxId(id) => Ok(Wanted::Id(dag_api::convert::mailbox_id(&id)?)),
        Subject::Address(text) => {
            let mut forms = forms(&text)?;
            // A gateway rejects a parked address, and would not recognize another spelling of it.
            forms.retain(|form| parking::is_parked(form.as_str()) == parking::is_parked(&text));
            Ok(Wanted::Address(forms))
        }
    }
}

/// A reservation that nobody confirmed is no mailbox yet, and a deleted one is none any more.
fn find(view: &dyn StateRead, wanted: &Wanted) -> Result<Option<MailboxRecord>, Problem> {
    let found = match wanted {
        Wanted::Address(forms) => by_address(view, forms)?.map(|(record, _)| record),
        Wanted::Id(id) => {
            query::by_id(&View(view), *id).map_err(|fault| directory_fault(&fault))?
        }
    };
    Ok(found.filter(MailboxRecord::is_live))
}

/// An address as people write it, in each form that it may be stored in.
pub(super) fn forms(text: &str) -> Result<Vec<Address>, Problem> {
    let parse = |text: &String| {
        Address::parse(text).map_err(|error| {
            Problem::new(Reason::InvalidRequest, error.to_string()).check("address")
        })
    };
    names::addresses(text).iter().map(parse).collect()
}

/// Rejects an address, in any spelling, that no caller may give to a mailbox.
pub(super) fn check_new(text: &str) -> Result<(), Problem> {
    let address = names::address(text);
    super::probe::check_not_reserved(&address)?;
    if !parking::is_parked(&address) {
        return Ok(());
    }
    let text = format!(
        "the domain {} is reserved for mailboxes that a merge has parked; use another domain",
        parking::DOMAIN
    );
    Err(Problem::new(Reason::InvalidRequest, text).check("address"))
}

/// The mailbox of an address, and the form in which it has it.
pub(super) fn by_address(
    view: &dyn StateRead,
    forms: &[Address],
) -> Result<Option<(MailboxRecord, String)>, Problem> {
    for form in forms {
        let found =
            query::by_address(&View(view), form).map_err(|fault| directory_fault(&fault))?;
        if let Some(record) = found {
            return Ok(Some((record, form.as_str().to_owned())));
        }
    }
    Ok(None)
}

/// The form in which the directory, as far as this node knows, has an address; else the usual one.
pub(super) fn stored_form(node: &Node, text: &str) -> Result<String, Problem> {
    let forms = forms(text)?;
    if forms.len() == 1 {
        return Ok(text.to_owned());
    }
    let group = node.group(DIRECTORY)?;
    let found = by_address(&*group.view(), &forms)?;
    Ok(found.map_or_else(|| names::address(text), |(_, form)| form))
}

pub(super) fn directory_fault(
    fault: &dag_types::change::Fault<storage::state::StateError>,
) -> Problem {
    match fault {
        dag_types::change::Fault::Store(error) => {
            status::fault(&ReadFault::Store(error.clone()), DIRECTORY)
        }
        other => {
            // Log filters for the daemon must match this event.
            tracing::error!(target: "holdfastd::service::mailbox::locate", fault = %other, "the directory cannot be read");
            Problem::new(Reason::RecordCorrupt, other.to_string()).database(DIRECTORY)
        }
    }
}

fn place_of(record: &MailboxRecord) -> Place {
    Place { database: record.database(), mailbox: record.id() }
}

pub(super) fn located(node: &Node, place: Place, token: Token) -> api::LocateMailboxResponse {
    let Place { database, mailbox } = place;
    let is_silent = |active: &NodeId| {
        *active != node.id() && node.hint(database).is_none_or(|hint| hint.silence.is_some())
    };
    let active = node.active_node(database).filter(|active| !is_silent(active));
    let endpoint = active.and_then(|active| node.endpoint(active, database));
    let name = node.database(database).map(|record| record.name);
    api::LocateMailboxResponse {
        mailbox: Some(api::MailboxRef {
            mailbox_id: mailbox.to_string(),
            database_id: database.0,
            ..Default::default()
        }),
        database_name: name.unwrap_or_default(),
        active_node: active.map_or(0, |node| node.0),
        active_endpoint: endpoint.unwrap_or_default(),
        token: Some(token.into()),
        lineage_chain: chain(node),
    }
}

fn chain(node: &Node) -> Vec<api::LineageLink> {
    let Some(control) = node.control() else { return Vec::new() };
    let link = |link: &LineageLink| api::LineageLink {
        lineage: Some(link.lineage().into()),
        kind: link_kind(link.kind()).into(),
        rejected_activation_ids: link.rejected.clone(),
    };
    control.lineage.iter().map(link).collect()
}

fn link_kind(kind: LinkKind) -> api::LineageKind {
    match kind {
        LinkKind::Unspecified => api::LineageKind::Unspecified,
        LinkKind::First => api::LineageKind::First,
        LinkKind::Stop => api::LineageKind::Stop,
        LinkKind::Start => api::LineageKind::Start,
        LinkKind::ActivateFenced => api::LineageKind::ActivateFenced,
        LinkKind::ActivateUnfenced => api::LineageKind::ActivateUnfenced,
        LinkKind::Accept => api::LineageKind::Accept,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_parked_address_is_new_and_only_the_plain_one_is_located() {
        let (plain, wide) = ("m@Parked.Holdfast.invalid", "m@\u{ff50}arked.holdfast.invalid");
        for (text, is_located) in [(plain, true), (wide, false)] {
            assert_eq!(check_new(text).unwrap_err().reason, Reason::InvalidRequest);
            let Ok(Wanted::Address(forms)) = wanted(Some(Subject::Address(text.into()))) else {
                panic!("{text} is not an address");
            };
            assert_eq!(forms.iter().any(|it| parking::is_parked(it.as_str())), is_located);
        }
        assert!(check_new("m@parked.example.org").is_ok());
    }

    #[test]
    fn a_question_without_a_readable_subject_is_refused() {
        for subject in
            [None, Some(Subject::MailboxId("x".into())), Some(Subject::Address("nobody".into()))]
        {
            let problem = wanted(subject).err().expect("refused");
            assert_eq!(problem.reason, Reason::InvalidRequest);
        }
        assert!(wanted(Some(Subject::Address("Ann@Example.org".into()))).is_ok());
    }
}
