//! What clients are refused while mailboxes are restored from a backup, or the directory may be incomplete.
//!
//! A holding mailbox takes deliveries and nothing else, so that no client sees a mailbox without its old messages,
//! or changes what is about to be replaced. A delivery for which a script would run is deferred; see `filter`.

use std::time::Duration;

use active_manager::control::deferral::Deferral;
use dag_api::{ADDRESS_NOT_RESTORED, Problem, Reason};
use dag_node::node::Node;
use dag_node::request::status;
use dag_types::DatabaseId;

use super::{Place, locate, moved};

/// Between two attempts of a client that waits for its mailbox.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Refuses a call for a holding mailbox, and notes that somebody is waiting for it.
pub(super) fn check_not_held(node: &Node, place: Place) -> Result<(), Problem> {
    let Place { database, mailbox } = place;
    if !node.is_holding(database) {
        return Ok(());
    }
    let home = locate::known_here(node, mailbox).ok();
    if home.is_some_and(|home| home != database) {
        return Err(moved(place));
    }
    // The restore asks only the active node who is waiting.
    if node.group(database)?.serving().is_err() {
        return Err(status::not_active(database, node.hint(database)));
    }
    if home.is_some() {
        node.awaited.note(database, mailbox);
    }
    Err(held(database))
}

/// The error for a mailbox in a holding database.
pub(super) fn held(database: DatabaseId) -> Problem {
    let text = "the mailbox is being restored from a backup; it receives mail, and can be used \
                as soon as it is complete";
    Problem::new(Reason::MailboxRestoring, text).database(database).retry_after(RETRY_AFTER)
}

/// Why unknown addresses are deferred, if they are. Ask before reading the directory, because a restore or a merge that
/// finishes in between may have brought the address.
pub(super) fn deferral(node: &Node) -> Result<Option<Deferral>, Problem> {
    Ok(node.control().ok_or_else(status::starting)?.deferral(node.wall().0))
}

/// The error for an unknown address. With its check, a gateway goes on to the address without its detail, and then to
/// the domain's catch-all address. `is_last` says that it has nothing left to try.
pub(super) fn deferred(deferral: Deferral, is_last: bool) -> Problem {
    let (text, next, may_go_on) = match deferral {
        Deferral::Filling | Deferral::Restoring => (
            "the DAG is being restored from a backup and has no such mailbox yet; mailboxes can be \
             created when the restore has finished",
            "dagctl status",
            deferral == Deferral::Restoring,
        ),
        Deferral::Unmerged(_) | Deferral::Until(_) => (
            "the address is unknown, but the directory may be incomplete after a recovery",
            "dagctl dag deferral",
            !is_last,
        ),
    };
    let problem = Problem::new(Reason::MailboxRestoring, text).database(DatabaseId::DIRECTORY);
    let problem = problem.next(next);
    if may_go_on { problem.check(ADDRESS_NOT_RESTORED) } else { problem }
}

/// Refuses to call a mailbox unknown, or to create one, while a restore may still bring it.
pub(super) fn check_not_restoring(node: &Node) -> Result<(), Problem> {
    deferral(node)?.filter(|it| it.is_restore()).map_or(Ok(()), |it| Err(deferred(it, true)))
}

/// Refuses the spool, a holding database, or the canary of a rehearsal, as the place for an ordinary mailbox.
pub fn check_not_holding(node: &Node, database: DatabaseId) -> Result<(), Problem> {
    if node.database(database).is_some_and(|record| record.spool) {
        let text = "this is the spool, which holds only queued mail; choose another database";
        return Err(Problem::new(Reason::CheckFailed, text).check("not-spool").database(database));
    }
    if node.database(database).is_some_and(|record| record.canary) {
        let text =
            "this is the canary of a rehearsal, and will be removed; choose another database";
        return Err(Problem::new(Reason::CheckFailed, text).check("not-canary").database(database));
    }
    if !node.is_holding(database) {
        return Ok(());
    }
    let text = "this is the holding database of a restore, and will be removed; choose another";
    Err(Problem::new(Reason::CheckFailed, text).check("not-holding").database(database))
}
