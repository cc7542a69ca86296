//! The header fields that summaries keep verbatim.
//!
//! Of all other fields only the names are kept. A request for such a field therefore reads only those messages that
//! have it.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use mail_index::summary::{Column, Values};
use mail_mime::fields;

/// What Roundcube, Thunderbird, Apple Mail, Outlook, K-9 Mail and mutt request for their lists, except `Received`,
/// which would be larger than all these together. A change requires a new [`super::RULE`].
const KEPT_NAMES: &str = "date from to subject message-id content-type references in-reply-to cc bcc \
    sender reply-to return-path content-transfer-encoding content-description content-disposition \
    content-class lines list-id list-post list-subscribe list-unsubscribe newsgroups followup-to \
    mail-followup-to mail-reply-to disposition-notification-to importance priority x-priority \
    x-msmail-priority x-label x-original-to x-draft-info x-spam-flag x-spam-status received-spf \
    x-uniform-type-identifier x-universally-unique-identifier x-k9mail-identity chat-version \
    thread-topic thread-index resent-from resent-message-id";

static KEPT: LazyLock<Vec<String>> =
    LazyLock::new(|| KEPT_NAMES.split_whitespace().map(String::from).collect());

/// Header fields that a reader needs.
pub struct FieldChoice {
    /// Those of the names that are not kept, in lower case.
    others: Vec<String>,
    pub(super) in_utf8: bool,
}

impl FieldChoice {
    /// With `in_utf8`, undeclared 8-bit text is converted as in [`mail_mime::header_in_utf8`].
    pub fn new(names: &[String], in_utf8: bool) -> Self {
        let others = names.iter().filter(|name| !is_kept(name.as_bytes()));
        Self { others: others.map(|name| name.to_ascii_lowercase()).collect(), in_utf8 }
    }

    pub(super) fn is_all_kept(&self) -> bool {
        self.others.is_empty()
    }

    /// Whether it has one of the names in a value of [`Column::OtherNames`].
    pub(super) fn has_any_of(&self, other_names: &[u8]) -> bool {
        let names = other_names.split_inclusive(|byte| *byte == b':');
        let mut names = names.map(|name| &name[..name.len() - 1]);
        names.any(|name| self.others.iter().any(|other| other.as_bytes() == name))
    }
}

/// The fields that are kept, and the empty line.
pub(super) fn kept(header: &[u8]) -> Vec<u8> {
    fields::choose(header, &KEPT, false)
}

/// Sets the three columns of fields. An empty value of [`Column::FieldsInUtf8`] means that nothing differs.
pub(super) fn keep(values: &mut Values, header: &[u8], in_utf8: &[u8]) {
    let (verbatim, converted) = (kept(header), (in_utf8 != header).then(|| kept(in_utf8)));
    let is_different = converted.is_some();
    match converted.filter(|converted| *converted != verbatim) {
        None => values.set(Column::FieldsInUtf8, Vec::new()),
        Some(converted) if converted.is_empty() => {}
        Some(converted) => values.set(Column::FieldsInUtf8, converted),
    }
    values.set(Column::Fields, verbatim);

    let all = fields::all(header).chain(fields::all(if is_different { in_utf8 } else { &[] }));
    let others = all.map(fields::RawField::name).filter(|name| !is_kept(name));
    let others: BTreeSet<Vec<u8>> = others.map(<[u8]>::to_ascii_lowercase).collect();
    let terminated = others.into_iter().flat_map(|name| name.into_iter().chain(*b":"));
    values.set(Column::OtherNames, terminated.collect());
}

fn is_kept(name: &[u8]) -> bool {
    KEPT.iter().any(|kept| kept.as_bytes().eq_ignore_ascii_case(name))
}
