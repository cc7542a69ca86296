//! The folders of an IMAP server, by the names that it has for them.

use std::collections::HashSet;

use mail_mime::from_utf7;

use crate::files::INBOX;
use crate::imap::response::Value;

/// What a folder is for (RFC 6154).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// What was sent.
    Sent,
    /// What is being written.
    Drafts,
    /// What was deleted.
    Trash,
    /// What nobody asked for.
    Junk,
    /// What was put away.
    Archive,
    /// Shows every mail of the account, also those of the other folders.
    All,
    /// Shows marked mails of the other folders.
    Flagged,
}

/// A folder of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    /// As the server writes it.
    pub name: String,
    /// Its levels from the top, decoded.
    pub path: Vec<String>,
    /// What it is for, if the server says so.
    pub role: Option<Role>,
    /// Mail programs show it.
    pub subscribed: bool,
    /// The bytes of its name, which need not be UTF-8.
    pub(crate) wire_name: Vec<u8>,
}

impl Folder {
    /// A folder that an earlier list had.
    pub fn remembered(name: &str, path: Vec<String>) -> Self {
        Self { name: name.to_owned(), path, role: None, subscribed: true, wire_name: name.into() }
    }

    /// Whether it shows messages that other folders have.
    pub fn is_view(&self) -> bool {
        matches!(self.role, Some(Role::All | Role::Flagged))
    }
}

const ROLES: [(&str, Role); 7] = [
    ("\\Sent", Role::Sent),
    ("\\Drafts", Role::Drafts),
    ("\\Trash", Role::Trash),
    ("\\Junk", Role::Junk),
    ("\\Archive", Role::Archive),
    ("\\All", Role::All),
    ("\\Flagged", Role::Flagged),
];

/// A name as `LIST` tells it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Named {
    wire_name: Vec<u8>,
    delimiter: String,
    role: Option<Role>,
    has_no_messages: bool,
}

/// UTF-8, or else Latin-1, so that different names stay different.
fn decoded(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec())
        .unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect())
}

impl Named {
    /// From what follows `* LIST` or `* LSUB`.
    pub fn of(values: &[Value]) -> Option<Self> {
        let ([Value::List(attributes), delimiter, name]
        | [Value::List(attributes), delimiter, name, Value::List(_)]) = values
        else {
            return None;
        };
        let has = |name: &str| attributes.iter().any(|attribute| attribute.is(name));
        Some(Self {
            wire_name: name.bytes()?.to_vec(),
            delimiter: if delimiter.is("NIL") { "" } else { delimiter.text()? }.to_owned(),
            role: ROLES.iter().find(|(name, _)| has(name)).map(|(_, role)| *role),
            has_no_messages: has("\\Noselect") || has("\\NonExistent"),
        })
    }

    fn is_inbox(&self) -> bool {
        self.wire_name.eq_ignore_ascii_case(INBOX.as_bytes())
    }

    fn levels(&self) -> Vec<String> {
        let name = decoded(&self.wire_name);
        let levels: Vec<String> = match self.delimiter.as_str() {
            "" => Vec::new(),
            // A server may end names with the delimiter.
            sign => name.split(sign).filter(|level| !level.is_empty()).map(from_utf7).collect(),
        };
        if levels.is_empty() { vec![from_utf7(&name)] } else { levels }
    }
}

/// The prefixes of the names in each namespace (RFC 2342). All are empty for a server without
/// namespaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct Namespaces {
    personal: Vec<String>,
    other: Vec<String>,
}

impl Namespaces {
    /// From what follows `* NAMESPACE`.
    pub fn of(values: &[Value]) -> Option<Self> {
        let [personal, users, shared] = values else { return None };
        let prefixes = |namespaces: &Value| -> Option<Vec<String>> {
            namespaces
                .items()
                .iter()
                .map(|it| Some(decoded(it.items().first()?.bytes()?)))
                .collect()
        };
        let other = [prefixes(users)?, prefixes(shared)?].concat();
        Some(Self { personal: prefixes(personal)?, other })
    }

    /// A name belongs to the namespace with the longest prefix that it has.
    fn is_personal(&self, named: &Named) -> bool {
        let name = decoded(&named.wire_name) + &named.delimiter;
        let longest = |prefixes: &[String]| {
            prefixes.iter().filter(|prefix| name.starts_with(*prefix)).map(String::len).max()
        };
        named.is_inbox() || longest(&self.personal) >= longest(&self.other)
    }
}

/// Separates the user's own folders from the others, and gives them their places. Some servers keep
/// all folders below the INBOX: `INBOX.Sent` is `Sent`. The third list has the user's subscribed
/// names that are not folders.
pub(crate) fn personal_and_other(
    mut names: Vec<Named>,
    subscribed: Option<&[Named]>,
    namespaces: &Namespaces,
) -> (Vec<Folder>, Vec<Folder>, Vec<Vec<String>>) {
    if !names.iter().any(Named::is_inbox) {
        names.insert(0, Named { wire_name: INBOX.into(), ..Named::default() });
    }
    let mut seen = HashSet::new();
    names.retain(|named| !named.has_no_messages && seen.insert(named.wire_name.clone()));
    let (personal, other): (Vec<Named>, Vec<Named>) =
        names.into_iter().partition(|named| namespaces.is_personal(named));
    let is_inbox = |level: &String| level.eq_ignore_ascii_case(INBOX);
    let is_below = match namespaces.personal.first() {
        Some(prefix) => prefix.len() == INBOX.len() + 1 && prefix.to_uppercase().starts_with(INBOX),
        None => personal.iter().all(|named| is_inbox(&named.levels()[0])),
    };
    let is_bare =
        |it: &&Named| !it.is_inbox() && !seen.contains(&it.wire_name) && namespaces.is_personal(it);
    let bare: Vec<Named> = subscribed.into_iter().flatten().filter(is_bare).cloned().collect();
    let subscribed: Option<HashSet<&[u8]>> =
        subscribed.map(|names| names.iter().map(|named| named.wire_name.as_slice()).collect());
    let folder = |named: Named| {
        let mut path = named.levels();
        if is_below && path.len() > 1 && is_inbox(&path[0]) && !is_inbox(&path[1]) {
            path.remove(0);
        }
        let Named { wire_name, role, .. } = named;
        let subscribed = subscribed.as_ref().is_none_or(|all| all.contains(wire_name.as_slice()));
        Folder { name: decoded(&wire_name), path, role, subscribed, wire_name }
    };
    let bare = bare.into_iter().map(|named| folder(named).path).collect();
    (personal.into_iter().map(folder).collect(), other.into_iter().map(folder).collect(), bare)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(names: &[&str], sign: &str, personal: &[&str], other: &[&str]) -> Vec<String> {
        let named = |name: &&str| Named {
            wire_name: (*name).into(),
            delimiter: sign.to_owned(),
            ..Named::default()
        };
        let [personal, other] =
            [personal, other].map(|all| all.iter().map(|it| (*it).to_owned()).collect());
        let names = names.iter().map(named).collect();
        let (all, ..) = personal_and_other(names, None, &Namespaces { personal, other });
        all.into_iter().map(|folder| folder.path.join("/")).collect()
    }

    fn paths(names: &[&str], sign: &str) -> Vec<String> {
        own(names, sign, &[], &[])
    }

    #[test]
    fn only_the_personal_namespace_is_the_users_own() {
        let names = ["INBOX", "INBOX/Lists", "Shared", "Shared/All", "Shared notes", "Users/bob"];
        assert_eq!(
            own(&names, "/", &[""], &["Users/", "Shared/"]),
            ["INBOX", "INBOX/Lists", "Shared notes"]
        );
        let names = ["INBOX", "INBOX.Sent", "user.bob.Private", "company"];
        assert_eq!(own(&names, ".", &["INBOX."], &["user.", ""]), ["INBOX", "Sent"]);
        assert_eq!(own(&["INBOX", "INBOX/Lists"], "/", &[""], &[]), ["INBOX", "INBOX/Lists"]);
    }

    #[test]
    fn folders_below_the_inbox_are_beside_it_where_all_are() {
        assert_eq!(
            paths(&["INBOX", "INBOX.Sent", "INBOX.Work.2024"], "."),
            ["INBOX", "Sent", "Work/2024"]
        );
        assert_eq!(paths(&["INBOX", "INBOX/Lists", "Sent"], "/"), ["INBOX", "INBOX/Lists", "Sent"]);
        assert_eq!(paths(&["INBOX"], "/"), ["INBOX"]);
    }

    #[test]
    fn a_subscribed_name_without_a_folder_is_kept_if_it_is_the_users_own() {
        let named = |name: &str| Named {
            wire_name: name.into(),
            delimiter: ".".into(),
            ..Named::default()
        };
        let subscribed = ["inbox", "INBOX.Sent", "INBOX.Gone.2024", "user.bob"].map(named);
        let namespaces =
            Namespaces { personal: vec!["INBOX.".into()], other: vec!["user.".into()] };
        let (.., names) =
            personal_and_other(vec![named("INBOX.Sent")], Some(&subscribed), &namespaces);
        assert_eq!(names, [["Gone", "2024"]]);
    }

    #[test]
    fn names_are_decoded() {
        assert_eq!(
            paths(&["INBOX", "Entw&APw-rfe", "A &- B.x"], "/"),
            ["INBOX", "Entwürfe", "A & B.x"]
        );
    }
}
