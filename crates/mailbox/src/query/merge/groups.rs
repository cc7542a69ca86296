//! Reads the [properties](crate::properties) that an old copy has changed, as commands for the serving copy.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dag_types::{MailboxId, Mutant};

use super::for_each;
use crate::command::{MergeProperties, OldValue};
use crate::keys::{self, IdHash, table};
use crate::properties::{self, OF_MAILBOX, Property, UNNAMED, Values};
use crate::query::read;
use crate::records::{FolderProfile, MailboxRecord, PropertyRecord, RightsTable, SubscribedName};
use crate::view::MailboxView;

/// The subscribed names in one command are those whose hashes begin with the same bits. A name can have 8 KiB, and
/// each name is in the same part in every old copy.
const NAME_PART_BITS: u32 = 4;

type Stamps = BTreeMap<(Property, IdHash), PropertyRecord>;

/// The settings, and then the subscribed names and the scripts. `blank` has what all commands for the mailbox share.
pub(super) fn of_mailbox<V: MailboxView>(
    view: &V,
    (id, mailbox): (MailboxId, &MailboxRecord),
    blank: &MergeProperties,
) -> Result<Vec<MergeProperties>, V::Error> {
    let blank = MergeProperties { modseq: mailbox.highest_modseq, ..blank.clone() };
    let (mut stamps, mut names) = (stamps(view, id, OF_MAILBOX)?, Values::new());
    let script_stamps = stamps.split_off(&(Property::Script, UNNAMED));
    let name_stamps = stamps.split_off(&(Property::SubscribedName, UNNAMED));
    let coverage = stamps.remove(&(Property::Coverage, UNNAMED));
    let unstamped = properties::unstamped_modseq(coverage.as_ref(), mailbox.settings_modseq);
    // The settings with which a mailbox was created count as a change if the two sides created it separately.
    let values =
        changed(properties::of_settings(&mailbox.settings()), stamps, unstamped.max(1), &blank);
    let mut commands = Vec::from([MergeProperties { values, ..blank.clone() }]);
    if mailbox.subscribed_names > 0 {
        let all = keys::of_mailbox(table::SUBSCRIBED_NAME, id);
        for_each(view, all.clone(), &all, |_, name: SubscribedName| {
            names.extend([properties::of_subscribed_name(&name.path)]);
        })?;
    }
    let unstamped = names.keys().filter(|name| !name_stamps.contains_key(name));
    let at_any_time = PropertyRecord { modseq: blank.common.modseq + 1, ..Default::default() };
    let mut stamps: Stamps = unstamped.map(|name| (*name, at_any_time.clone())).collect();
    stamps.extend(name_stamps);
    let part = |name: &OldValue| 1 + u32::from(name.name_hash[0] >> (8 - NAME_PART_BITS));
    for names in changed(names, stamps, 0, &blank).chunk_by(|one, other| part(one) == part(other)) {
        commands.push(MergeProperties {
            values: names.to_vec(),
            part: part(&names[0]),
            ..blank.clone()
        });
    }
    commands.extend(of_scripts(view, id, script_stamps, &blank)?);
    commands.retain(|command| !command.values.is_empty());
    Ok(commands)
}

/// One command for each, because a script can be large. A script must exist before it becomes active, and must not be
/// active when it is removed.
fn of_scripts<V: MailboxView>(
    view: &V,
    id: MailboxId,
    mut stamps: Stamps,
    blank: &MergeProperties,
) -> Result<Vec<MergeProperties>, V::Error> {
    stamps.retain(|_, it| it.modseq > blank.common.modseq);
    let mut values = Values::new();
    for name in stamps.keys() {
        let script = read(view, &keys::script_by_hash(id, &name.1))?;
        values.extend(script.map(|it| (*name, properties::of_script(it))));
    }
    let mut values = changed(values, stamps, 0, blank);
    values.sort_by_key(|it| (it.kind == Property::Script as u32 && it.value.number == 0, it.kind));
    let command = |value: OldValue| {
        let part = keys::last_u32(&value.name_hash) | 1 << 31;
        MergeProperties { part, values: [value].into(), ..blank.clone() }
    };
    Ok(values.into_iter().map(command).collect())
}

/// The command for a folder, with its IDs in the old copy. All values of a new folder count as changed.
pub(super) fn of_folder<V: MailboxView>(
    view: &V,
    (id, folder): (MailboxId, u32),
    (profile, created_modseq): (&FolderProfile, u64),
    blank: &MergeProperties,
) -> Result<MergeProperties, V::Error> {
    let rights = read::<RightsTable, V>(view, &keys::rights(id, folder))?.unwrap_or_default();
    let mut stamps = stamps(view, id, folder)?;
    let coverage = stamps.remove(&(Property::Coverage, UNNAMED));
    let unstamped =
        properties::unstamped_modseq(coverage.as_ref(), profile.modseq).max(created_modseq);
    let mut values = changed(properties::of_folder(profile, &rights), stamps, unstamped, blank);
    // The oldest removals are the least important, and come last.
    values.sort_by_key(|it| {
        (it.value.number == 0 && it.kind == Property::Right as u32, u64::MAX - it.modseq)
    });
    let forgotten = values.get(MergeProperties::VALUES_MAX).map_or(0, |it| it.modseq);
    values.truncate(MergeProperties::VALUES_MAX);
    let unstamped_modseq = Some(unstamped.max(forgotten)).filter(|it| *it > blank.common.modseq);
    let (modseq, unstamped_modseq) =
        (profile.modseq.max(created_modseq), unstamped_modseq.unwrap_or(0));
    Ok(MergeProperties { folder, modseq, unstamped_modseq, values, ..blank.clone() })
}

fn stamps<V: MailboxView>(view: &V, id: MailboxId, folder: u32) -> Result<Stamps, V::Error> {
    let (all, mut stamps) = (keys::of_folder(table::PROPERTY, id, folder), Stamps::new());
    for_each(view, all.clone(), &all, |key, record| {
        stamps.extend(keys::parse_property(key).map(|name| (name, record)));
    })?;
    Ok(stamps)
}

/// The values that have, or may have, changed since the common past. A stamp without a value is that of a removal.
fn changed(
    mut values: Values,
    stamps: Stamps,
    unstamped: u64,
    blank: &MergeProperties,
) -> Vec<OldValue> {
    stamps.keys().for_each(|name| _ = values.entry(*name).or_default());
    if Mutant::MergeSkipsProperty.planted() {
        values.retain(|(kind, _), _| *kind != Property::Subscription);
    }
    let old = values.into_iter().map(|(name, value)| {
        let record = stamps.get(&name).cloned().unwrap_or_default();
        OldValue::new(name, value, record.stamp, record.modseq.max(unstamped))
    });
    old.filter(|value| value.modseq > blank.common.modseq).collect()
}
