//! The header of the message, with the edits of RFC 5293.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use mail_mime::fields::{self, RawField};

use crate::limits::{self, Budget};
use crate::{Result, compose};

/// The field that each redirect adds, with the mailbox's address. Dovecot uses the same one.
pub const REDIRECTED_FROM: &str = "X-Sieve-Redirected-From";
/// Loops are recognised by these, so no script removes them (RFC 5293 6).
const PROTECTED: [&str; 3] = ["Received", "Auto-Submitted", REDIRECTED_FROM];

pub(crate) fn is_name(text: &str) -> bool {
    (1..=900).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic() && it != b':')
}

#[derive(Default, Clone)]
pub(crate) struct Header<'m> {
    /// Each with the length of its name.
    fields: Vec<(usize, Cow<'m, [u8]>)>,
    pub original_bytes: usize,
    pub is_edited: bool,
}

impl<'m> Header<'m> {
    pub fn read(message: &'m [u8], budget: &mut Budget) -> Result<Self> {
        let mut header = Self::default();
        for field in fields::all(message) {
            budget.spend(field.0.len() + 200, 1)?;
            header.original_bytes += field.0.len();
            header.fields.push((field.name().len(), field.0.into()));
        }
        Ok(header)
    }

    /// The fields of a name, each with its position.
    pub fn named(&self, name: &str, budget: &mut Budget) -> Result<Vec<(usize, RawField<'_>)>> {
        budget.spend(self.fields.len() + 10, 3 + name.len().min(1_000) as u64 / 16)?;
        let mut found = Vec::new();
        for (position, (length, field)) in self.fields.iter().enumerate() {
            if *length > 0 && field[..*length].eq_ignore_ascii_case(name.as_bytes()) {
                // The caller decodes it.
                budget.spend(field.len() + 10, 20)?;
                found.push((position, RawField(field)));
            }
        }
        Ok(found)
    }

    pub fn first(&self, name: &str, budget: &mut Budget) -> Result<Option<RawField<'_>>> {
        Ok(self.named(name, budget)?.first().map(|(_, field)| *field))
    }

    pub fn add(
        &mut self,
        name: &str,
        value: &str,
        is_last: bool,
        budget: &mut Budget,
    ) -> Result<()> {
        if name.len() + value.len() > limits::FIELD_BYTES {
            return Err("the header field is longer than 2048 bytes".into());
        } else if name.eq_ignore_ascii_case("Auto-Submitted") {
            return Ok(());
        }
        budget.spend(self.fields.len() + 20 * limits::FIELD_BYTES, 4)?;
        if let Some((_, last)) = self.fields.last_mut().filter(|(_, it)| !it.ends_with(b"\n")) {
            last.to_mut().extend(b"\r\n");
        }
        let field = (name.len(), compose::added_field(name, value).into_bytes().into());
        self.fields.insert(if is_last { self.fields.len() } else { 0 }, field);
        self.is_edited = true;
        Ok(())
    }

    /// The positions are ascending.
    pub fn remove(&mut self, name: &str, positions: &[usize]) {
        if positions.is_empty() || PROTECTED.iter().any(|it| it.eq_ignore_ascii_case(name)) {
            return;
        }
        let mut all = 0..;
        self.fields.retain(|_| all.next().is_some_and(|at| positions.binary_search(&at).is_err()));
        self.is_edited = true;
    }

    pub fn len(&self, budget: &mut Budget) -> Result<usize> {
        budget.spend(self.fields.len(), 2)?;
        Ok(self.fields.iter().map(|(_, field)| field.len()).sum())
    }

    pub fn to_bytes(&self, budget: &mut Budget) -> Result<Vec<u8>> {
        let length = self.len(budget)?;
        budget.spend(length, 8)?;
        Ok(self.fields.iter().flat_map(|(_, field)| &field[..]).copied().collect())
    }
}
