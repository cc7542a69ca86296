//! M6: reads are linearizable, or labelled. I13: no answer is older than what was seen before.
//!
//! Whether a read may lack a message is a question of two times: the message was known to be there
//! before the read was called (its append was acknowledged, or an earlier read showed it), and no
//! expunge of it was called before the read ended. Whether it may show one: no expunge of it was
//! acknowledged before the read was called.
//!
//! The same two times bound what an IMAP command may show: its list, its count and its marks.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::change_of;
use super::messages::{appended_at, reads};
use super::{Evidence, Looking, Step};
use crate::Nanos;
use crate::history::History;
use crate::op::{Answer, Observed, Op, Operation, Place, ReadMode, Seen};

/// M6.
pub(super) fn check(looking: &mut Looking<'_>, history: &History) -> Step {
    history.places().into_iter().try_for_each(|place| {
        let operations: Vec<&Operation> = history.at(place).collect();
        let known = Known::gather(&operations, place);
        reads(&operations).try_for_each(|(read, seen, mode)| match mode {
            ReadMode::Linearizable => {
                let shown = seen.messages.iter().map(|message| message.uid).collect();
                known.fits(looking, read, &shown, u64::MAX, place)
            }
            ReadMode::Labelled => known.is_a_beginning(looking, read, seen, place),
        })?;
        operations.iter().try_for_each(|read| {
            let Some(Answer::Observed(seen)) = read.answer() else { return Ok(()) };
            let shown = seen.uids.iter().copied().collect();
            known.fits(looking, read, &shown, seen.complete_below, place)?;
            known.count_fits(looking, read, seen, &operations, place)?;
            marks_fit(looking, read, seen, &operations, place)
        })
    })
}

/// When messages of a place were known to be there, and when they may have gone.
struct Known {
    /// UID to the earliest moment at which somebody knew of the message, and the operation.
    there: BTreeMap<u64, (Nanos, u64)>,
    /// UID to the earliest call of an expunge that may have happened.
    may_go: BTreeMap<u64, Nanos>,
    /// UID to the earliest acknowledgement of an expunge that named it as gone.
    gone: BTreeMap<u64, (Nanos, u64)>,
}

impl Known {
    fn gather(operations: &[&Operation], place: &Place) -> Self {
        let mut known =
            Self { there: BTreeMap::new(), may_go: BTreeMap::new(), gone: BTreeMap::new() };
        for operation in operations {
            if let (Some(at), Some(when)) =
                (appended_at(operation, place), operation.acknowledged())
            {
                earliest(&mut known.there, at.uid, (when, operation.id));
            }
            let Op::Expunge { uids, .. } = &operation.op else { continue };
            if operation.may_have_happened() {
                uids.iter().for_each(|&uid| earliest(&mut known.may_go, uid, operation.invoked));
            }
            if let (Some(Answer::Expunged { uids, .. }), Some(when)) =
                (operation.answer(), operation.acknowledged())
            {
                uids.iter().for_each(|&uid| {
                    earliest(&mut known.gone, uid, (when, operation.id));
                });
            }
        }
        for (read, seen, _) in reads(operations) {
            let Some(when) = read.acknowledged() else { continue };
            for message in &seen.messages {
                earliest(&mut known.there, message.uid, (when, read.id));
            }
        }
        known
    }

    fn fits(
        &self,
        looking: &mut Looking<'_>,
        read: &Operation,
        shown: &BTreeSet<u64>,
        complete_below: u64,
        place: &Place,
    ) -> Step {
        let ended = read.returned.unwrap_or(Nanos::MAX);
        for (&uid, &(when, by)) in self.there.range(..complete_below) {
            looking.one();
            let may_be_gone = self.may_go.get(&uid).is_some_and(|called| *called <= ended);
            if when < read.invoked && !shown.contains(&uid) && !may_be_gone {
                looking.breach(
                    format!("stale read {place} {uid} {}", read.id),
                    format!(
                        "{place}: a linearizable read lacks UID {uid}, known before it was called"
                    ),
                    vec![Evidence::Operation(by), Evidence::Operation(read.id)],
                )?;
            }
        }
        for &uid in shown {
            if let Some(&(when, by)) = self.gone.get(&uid)
                && when < read.invoked
            {
                looking.breach(
                    format!("expunged message read {place} {uid} {}", read.id),
                    format!("{place}: a read shows UID {uid}, expunged before it was called"),
                    vec![Evidence::Operation(by), Evidence::Operation(read.id)],
                )?;
            }
        }
        Ok(())
    }

    /// A count includes every message that was certainly there, and none that was certainly gone.
    fn count_fits(
        &self,
        looking: &mut Looking<'_>,
        read: &Operation,
        seen: &Observed,
        operations: &[&Operation],
        place: &Place,
    ) -> Step {
        let Some(count) = seen.count else { return Ok(()) };
        looking.one();
        let ended = read.returned.unwrap_or(Nanos::MAX);
        let stays = |uid: &u64| self.may_go.get(uid).is_none_or(|called| *called > ended);
        let there = self.there.iter().filter(|(uid, (when, _))| *when < read.invoked && stays(uid));
        let may_be_added = |operation: &&&Operation| {
            let is_append = matches!(operation.op, Op::Append { .. });
            is_append && operation.may_have_happened() && operation.invoked <= ended
        };
        let gone = self.gone.values().filter(|(when, _)| *when < read.invoked).count();
        let (least, added) = (there.count(), operations.iter().filter(may_be_added).count());
        let most = added.saturating_sub(gone);
        if (least as u64..=most as u64).contains(&count) {
            return Ok(());
        }
        // Without the other changes of the place, any count would be wrong.
        let changes = operations.iter().filter(|it| !it.op.is_read() && it.invoked <= ended);
        looking.breach(
            format!("stale count {place} {} {least} {most}", read.id),
            format!("{place}: a command shows {count} messages, but there were {least} to {most}"),
            changes.chain([&read]).map(|operation| Evidence::Operation(operation.id)).collect(),
        )
    }

    /// A labelled read shows some beginning of the log: below its UIDNEXT nothing known is missing.
    fn is_a_beginning(
        &self,
        looking: &mut Looking<'_>,
        read: &Operation,
        seen: &Seen,
        place: &Place,
    ) -> Step {
        looking.one();
        let shown: BTreeSet<u64> = seen.messages.iter().map(|message| message.uid).collect();
        let ended = read.returned.unwrap_or(Nanos::MAX);
        let missing = self.there.iter().find(|(uid, _)| {
            let may_be_gone = self.may_go.get(*uid).is_some_and(|called| *called <= ended);
            **uid < seen.uid_next && !shown.contains(*uid) && !may_be_gone
        });
        let Some((uid, &(_, by))) = missing else { return Ok(()) };
        looking.breach(
            format!("hole in a labelled read {place} {uid} {}", read.id),
            format!("{place}: a labelled read lacks UID {uid}, below its UIDNEXT"),
            vec![Evidence::Operation(by), Evidence::Operation(read.id)],
        )
    }
}

/// UIDNEXT and HIGHESTMODSEQ cover every change that was acknowledged before the command began.
fn marks_fit(
    looking: &mut Looking<'_>,
    read: &Operation,
    seen: &Observed,
    operations: &[&Operation],
    place: &Place,
) -> Step {
    for change in operations.iter().filter(|change| change.precedes(read)) {
        let uid_next = appended_at(change, place).map(|at| at.uid + 1);
        for (mark, shown, least) in [
            ("UIDNEXT", seen.uid_next, uid_next),
            ("HIGHESTMODSEQ", seen.highest_modseq, change_of(change, place)),
        ] {
            let (Some(shown), Some(least)) = (shown, least) else { continue };
            looking.one();
            if shown < least {
                looking.breach(
                    format!("stale {mark} {place} {} {}", change.id, read.id),
                    format!("{place}: a command shows {mark} {shown}, but it was already {least}"),
                    vec![Evidence::Operation(change.id), Evidence::Operation(read.id)],
                )?;
            }
        }
    }
    Ok(())
}

fn earliest<T: Ord + Copy>(map: &mut BTreeMap<u64, T>, uid: u64, value: T) {
    map.entry(uid).and_modify(|known| *known = (*known).min(value)).or_insert(value);
}

/// I13: what an answer speaks of never lies before what an earlier answer spoke of.
pub(super) fn never_older(looking: &mut Looking<'_>, history: &History) -> Step {
    let mut databases: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        if let Some(token) = operation.token() {
            databases.entry(token.database).or_default().push(operation);
        }
    }
    databases.values().try_for_each(|operations| positions_grow(looking, operations))
}

fn positions_grow(looking: &mut Looking<'_>, operations: &[&Operation]) -> Step {
    let mut over: Vec<(&Operation, Position)> = operations
        .iter()
        .filter_map(|operation| Some((*operation, position(operation)?)))
        .collect();
    over.sort_by_key(|(operation, _)| operation.returned);
    let mut over = over.into_iter().peekable();
    let mut greatest: Option<(&Operation, Position)> = None;
    for operation in operations {
        let earlier = |(before, _): &(&Operation, Position)| before.precedes(operation);
        while let Some(next) = over.next_if(earlier) {
            if greatest.is_none_or(|(_, position)| position < next.1) {
                greatest = Some(next);
            }
        }
        let linearizable = matches!(operation.op, Op::Read { mode: ReadMode::Linearizable, .. });
        let (Some(here), Some((before, there))) = (position(operation), greatest) else { continue };
        looking.one();
        // A write may be a repetition that is answered with its first position.
        if linearizable && here < there {
            looking.breach(
                format!("older answer {} {}", before.id, operation.id),
                format!("a read speaks of {here:?}, though {there:?} was told before its call"),
                vec![Evidence::Operation(before.id), Evidence::Operation(operation.id)],
            )?;
        }
    }
    Ok(())
}

/// Epoch, generation, index: compared in this order.
type Position = (u64, u32, u64);

fn position(operation: &Operation) -> Option<Position> {
    let token = operation.token()?;
    operation.acknowledged()?;
    Some((token.lineage.epoch, token.generation, token.index))
}
