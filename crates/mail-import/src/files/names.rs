//! The names of folders, as programs write them.

/// The folder that every mailbox has.
pub const INBOX: &str = "INBOX";

/// What programs call it in other languages.
const INBOXES: [&str; 16] = [
    "inbox",
    "posteingang",
    "boîte de réception",
    "bandeja de entrada",
    "posta in arrivo",
    "postvak in",
    "caixa de entrada",
    "skrzynka odbiorcza",
    "indbakke",
    "inkorgen",
    "innboks",
    "saapuneet",
    "doručená pošta",
    "входящие",
    "受信トレイ",
    "收件箱",
];

/// Whether a folder of this name is the inbox of its program.
pub(crate) fn is_inbox(name: &str) -> bool {
    let name = name.to_lowercase();
    INBOXES.contains(&name.as_str())
}

/// One level of a folder's name as a server stores it: in modified UTF-7, and with the characters that Dovecot's
/// `listescape` writes as hexadecimal numbers.
pub(crate) fn from_stored(name: &str) -> String {
    let escapes = [("\\2e", "."), ("\\2f", "/"), ("\\7e", "~"), ("\\5c", "\\")];
    let unescape = |name: String, (escape, plain): (&str, &str)| name.replace(escape, plain);
    mail_mime::from_utf7(&escapes.into_iter().fold(name.to_owned(), unescape))
}

/// Whether the name of a directory could be a mail domain.
pub(crate) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|it| it.is_alphanumeric() || it == '-')
    };
    let is_top = |top: &str| {
        top.starts_with("xn--") || (top.len() > 1 && top.chars().all(char::is_alphabetic))
    };
    let is_copy = |top: &str| ["bak", "old", "orig", "backup", "tmp", "sbd", "mbox"].contains(&top);
    name.split('.').all(is_label)
        && name.rsplit_once('.').is_some_and(|(_, top)| is_top(top) && !is_copy(top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_is_known_in_other_languages() {
        assert!(["INBOX", "Inbox", "Posteingang", "BOÎTE DE RÉCEPTION"].into_iter().all(is_inbox));
        assert!(!is_inbox("Inbox 2"));
    }
}
