//! A mailbox's Sieve scripts, of which at most one is active (RFC 5804 1.4).

use alloc::string::String;

use dag_types::MailboxId;

use super::{access, live_mailbox, name_beside, next_modseq, parse_mailbox_id};
use crate::command::{ChangeScript, ScriptChange, id_bytes};
use crate::keys::{self, table};
use crate::limits;
use crate::records::ScriptRecord;
use crate::response::{Done, Reason, Rejection};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// Everything that can be rejected comes before the first write, on which the merge relies.
pub(super) fn change<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &ChangeScript,
) -> Result<Done, V> {
    let (id, name) = (parse_mailbox_id(&command.mailbox_id)?, &command.name);
    let mut mailbox = live_mailbox(transaction, id)?;
    access::demand_owner(transaction, id)?;
    next_modseq(&mut mailbox)?;
    let key = keys::script(id, name);
    let known = transaction.get::<ScriptRecord>(&key)?;
    let active = transaction.get::<ScriptRecord>(&keys::active_script(id))?;
    let is_active = active.is_some_and(|it| it.name == *name);
    let rejected = |reason, name: &str| Err(Rejection::new(reason).about(name).into());
    match (command.change(), known) {
        (ScriptChange::Unspecified, _) => return rejected(Reason::FieldMissing, "change"),
        (ScriptChange::Add, Some(_)) => return rejected(Reason::ScriptExists, name),
        (ScriptChange::Save | ScriptChange::Add, _) => {
            let script = ScriptRecord { name: name.clone(), text: command.text.clone() };
            check_name(name)?;
            check_room(transaction, id, &script)?;
            transaction.put(&key, &script);
            if command.activates {
                activate(transaction, id, name);
            }
        }
        (ScriptChange::Activate, _) if name.is_empty() => {
            transaction.put_bytes(&keys::active_script(id), None);
        }
        (_, None) => return rejected(Reason::ScriptNotFound, name),
        (ScriptChange::Activate, Some(_)) => activate(transaction, id, name),
        (ScriptChange::Remove, Some(_)) if is_active => {
            return rejected(Reason::ScriptActive, name);
        }
        (ScriptChange::Remove, Some(_)) => transaction.remove(&key),
        (ScriptChange::Rename, Some(script)) => {
            let (name, new_key) = (&command.text, keys::script(id, &command.text));
            check_name(name)?;
            if transaction.get::<ScriptRecord>(&new_key)?.is_some() {
                return rejected(Reason::ScriptExists, name);
            }
            transaction.remove(&key);
            transaction.insert(new_key, &ScriptRecord { name: name.clone(), ..script });
            if is_active {
                activate(transaction, id, name);
            }
        }
    }
    transaction.update(&keys::mailbox(id), &mailbox);
    Ok(Done {})
}

fn activate<V: MailboxView>(transaction: &mut Transaction<'_, V>, id: MailboxId, name: &str) {
    transaction
        .put(&keys::active_script(id), &ScriptRecord { name: name.into(), text: String::new() });
}

/// RFC 5804 1.6. A slash is excluded too, as in Dovecot, so that a name can be that of a file.
pub fn check_name(name: &str) -> core::result::Result<(), Rejection> {
    limits::SCRIPT_NAME_BYTES.check(name.len())?;
    let is_excluded = |it: char| it.is_control() || ['/', '\u{2028}', '\u{2029}'].contains(&it);
    match name.is_empty() || name.contains(is_excluded) {
        true => Err(Rejection::new(Reason::ScriptNameInvalid).about(name)),
        false => Ok(()),
    }
}

/// A merge may double what a mailbox has, so that it drops no script of either site.
fn check_room<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    script: &ScriptRecord,
) -> Result<(), V> {
    limits::SCRIPT_BYTES.check(script.text.len())?;
    let from = keys::after(&keys::active_script(id));
    let to = keys::end_of(&keys::of_mailbox(table::SCRIPT, id));
    let all = transaction.scan::<ScriptRecord>(&from, &to, 2 * limits::SCRIPTS.max as usize + 1)?;
    let others = all.iter().map(|(_, it)| it).filter(|it| it.name != script.name);
    let share = if transaction.is_merge { 2 } else { 1 };
    let bytes: usize = others.clone().chain([script]).map(|it| it.text.len()).sum();
    limits::SCRIPTS.check((others.count() + 1).div_ceil(share))?;
    Ok(limits::SCRIPTS_BYTES.check(bytes.div_ceil(share))?)
}

/// Keeps an edit that has lost a merge, inactive and under a name of its own.
pub(super) fn keep_beside<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    name: &str,
    text: &str,
) -> Result<(), V> {
    for name in (1..=2 * limits::SCRIPTS.max as u32).map(|attempt| name_beside(name, attempt)) {
        match transaction.get::<ScriptRecord>(&keys::script(id, &name))? {
            Some(known) if known.text == text => break,
            Some(_) => {}
            None => {
                let (mailbox_id, text) = (id_bytes(id), text.into());
                let add = ChangeScript {
                    mailbox_id,
                    change: ScriptChange::Add.into(),
                    name,
                    text,
                    activates: false,
                };
                return change(transaction, &add).map(drop);
            }
        }
    }
    Ok(())
}
