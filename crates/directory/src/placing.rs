//! Mailboxes from a backup enter the directory under the ids that they had.
//!
//! An order names the database in which it expects each mailbox, and changes only those that are there. A repeated or
//! delayed order therefore cannot point a restored mailbox back at its holding database. No mailbox ever loses an
//! address to a restored one.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault};
use dag_types::{MailboxId, StateView};

use super::alter::{ADDRESSES_MAX, add_to_count, forget_record};
use super::apply::{Verdict, is_gone, shown};
use super::command::{Place, PlacedMailbox};
use super::query;
use super::record::{MailboxKey, MailboxRecord, address_key, mailbox_key, move_key};
use super::response::{
    Altered, InvalidAddress, LastAddress, NoDatabase, NoMailbox, Outcome, Placed, Rejection,
};
use crate::address::Address;

/// The entry of a mailbox, unless it is only reserved, or was deleted and can no longer be undeleted.
pub fn listed<V: StateView>(
    view: &V,
    mailbox: MailboxId,
    now_ms: u64,
) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
    Ok(query::by_id(view, mailbox)?.filter(|record| record.confirmed && !is_gone(record, now_ms)))
}

/// Whether a mailbox that is not listed can get this address.
pub fn is_free<V: StateView>(
    view: &V,
    mailbox: MailboxId,
    address: &Address,
    now_ms: u64,
) -> Result<bool, Fault<V::Error>> {
    let owner = query::by_address(view, address)?;
    Ok(owner.is_none_or(|owner| owner.id() == mailbox || is_gone(&owner, now_ms)))
}

/// The addresses of a mailbox, as they are compared.
pub fn parse_addresses(texts: &[String]) -> Result<Vec<Address>, Rejection> {
    if !(1..=ADDRESSES_MAX).contains(&texts.len()) {
        return Err(Rejection::LastAddress(LastAddress { addresses: texts.len() as u64 }));
    }
    let parse = |text: &String| {
        let invalid = |problem: String| Rejection::InvalidAddress(InvalidAddress { problem });
        Address::parse(text).map_err(|problem| invalid(problem.to_string()))
    };
    texts.iter().map(parse).collect()
}

pub(super) fn place<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &Place,
) -> Verdict<V::Error> {
    if order.database == 0 {
        return Ok(Err(Rejection::NoDatabase(NoDatabase {})));
    }
    let mut batch = Batch { change, now_ms, database: order.database, written: BTreeSet::new() };
    let mut placed = Placed::default();
    for mailbox in &order.mailboxes {
        let id = MailboxId::from_slice(&mailbox.mailbox).filter(|id| *id != MailboxId::NIL);
        let Some(id) = id else { return Ok(Err(Rejection::NoMailbox(NoMailbox {}))) };
        let record = match (batch.listed(id)?, mailbox.from) {
            (None, 0) => match parse_addresses(&mailbox.addresses) {
                Ok(addresses) => batch.enter(mailbox, &addresses)?,
                Err(rejection) => return Ok(Err(rejection)),
            },
            (Some(record), from) if record.database == from => Some(batch.switch(record, mailbox)?),
            (unchanged, _) => unchanged,
        };
        placed.mailboxes.push(Altered {
            mailbox: mailbox.mailbox.clone(),
            database: record.as_ref().map_or(0, |record| record.database),
            addresses: record.iter().flat_map(MailboxRecord::texts).map(String::from).collect(),
            deleted_until_ms: record.map_or(0, |record| record.deleted_until_ms),
        });
    }
    Ok(Ok(Outcome::Placed(placed)))
}

/// One order. Its reads see what its earlier mailboxes have changed.
struct Batch<'c, 'v, V> {
    change: &'c mut Change<'v, V>,
    now_ms: u64,
    database: u64,
    /// The mailboxes that this order has entered. None of them is removed again, even if its time is over.
    written: BTreeSet<Bytes>,
}

impl<V: StateView> Batch<'_, '_, V> {
    fn record(&self, mailbox: &[u8]) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
        let record: MailboxRecord =
            self.change.pending_or_before(&mailbox_key(mailbox), "a mailbox")?;
        Ok(Some(record).filter(|record| !record.mailbox.is_empty()))
    }

    fn is_gone(&self, record: &MailboxRecord) -> bool {
        is_gone(record, self.now_ms) && !self.written.contains(&record.mailbox)
    }

    fn listed(&self, id: MailboxId) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
        Ok(self.record(&id.0)?.filter(|record| record.confirmed && !self.is_gone(record)))
    }

    /// Gives the new entry; none if all addresses are taken.
    fn enter(
        &mut self,
        mailbox: &PlacedMailbox,
        addresses: &[Address],
    ) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
        if let Some(leftover) = self.record(&mailbox.mailbox)? {
            forget_record(self.change, &leftover)?;
        }
        let mut texts = Vec::new();
        for (text, address) in mailbox.addresses.iter().zip(addresses) {
            if self.claim(address, &mailbox.mailbox)? {
                texts.push(shown(text));
            }
        }
        if texts.is_empty() {
            return Ok(None);
        }
        let record = MailboxRecord {
            mailbox: mailbox.mailbox.clone(),
            database: self.database,
            address: texts.remove(0),
            other_addresses: texts,
            confirmed: true,
            reserved_at_ms: self.now_ms,
            deleted_until_ms: mailbox.deleted_until_ms,
            ..MailboxRecord::default()
        };
        add_to_count(self.change, self.database, 1)?;
        self.change.put(mailbox_key(&record.mailbox), &record);
        self.written.insert(record.mailbox.clone());
        Ok(Some(record))
    }

    /// Gives an address to a mailbox, unless it has that address already or another mailbox does.
    fn claim(&mut self, address: &Address, mailbox: &Bytes) -> Result<bool, Fault<V::Error>> {
        let key = address_key(address);
        let owner: MailboxKey = self.change.pending_or_before(&key, "an address")?;
        if !owner.mailbox.is_empty() {
            match self.record(&owner.mailbox)?.filter(|record| self.is_gone(record)) {
                Some(gone) => forget_record(self.change, &gone)?,
                None => return Ok(false),
            }
        }
        self.change.put(key, &MailboxKey { mailbox: mailbox.clone() });
        Ok(true)
    }

    fn switch(
        &mut self,
        record: MailboxRecord,
        mailbox: &PlacedMailbox,
    ) -> Result<MailboxRecord, Fault<V::Error>> {
        add_to_count(self.change, record.database, -1)?;
        add_to_count(self.change, self.database, 1)?;
        // A move cannot continue from a database that no longer has the mailbox.
        self.change.delete(move_key(&record.mailbox));
        let deleted_until_ms = mailbox.deleted_until_ms;
        let record = MailboxRecord { database: self.database, deleted_until_ms, ..record };
        self.change.put(mailbox_key(&record.mailbox), &record);
        self.written.insert(record.mailbox.clone());
        Ok(record)
    }
}

#[cfg(test)]
#[path = "placing_test.rs"]
mod tests;
