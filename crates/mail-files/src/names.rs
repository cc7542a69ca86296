//! The names of folders, as programs write them.

use mail_parser::decoders::base64::base64_decode;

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

/// A name in the encoding that IMAP and Maildirs have for letters beyond ASCII (RFC 3501 5.1.3). What is not
/// in it stays as it is.
pub fn from_utf7(name: &str) -> String {
    let mut decoded = String::with_capacity(name.len());
    let mut rest = name;
    while let Some((before, behind)) = rest.split_once('&') {
        let Some((letters, after)) = behind.split_once('-') else { break };
        decoded.push_str(before);
        match letters {
            "" => decoded.push('&'),
            _ => match utf16(letters) {
                Some(text) => decoded.push_str(&text),
                None => return name.to_owned(),
            },
        }
        rest = after;
    }
    decoded + rest
}

fn utf16(letters: &str) -> Option<String> {
    let padded = letters.replace(',', "/") + &"===="[..(4 - letters.len() % 4) % 4];
    let bytes = base64_decode(padded.as_bytes())?;
    let units = bytes.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    String::from_utf16(&units.collect::<Vec<_>>()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_maildirs_are_decoded() {
        for (name, decoded) in [
            ("Entw&APw-rfe", "Entwürfe"),
            ("A &- B", "A & B"),
            ("&U,BTFw-", "台北"),
            ("&2DzfiA-", "🎈"),
            ("Entwürfe & mehr", "Entwürfe & mehr"),
            ("A&!-", "A&!-"),
        ] {
            assert_eq!(from_utf7(name), decoded);
        }
    }

    #[test]
    fn an_inbox_is_known_in_other_languages() {
        assert!(["INBOX", "Inbox", "Posteingang", "BOÎTE DE RÉCEPTION"].into_iter().all(is_inbox));
        assert!(!is_inbox("Inbox 2"));
    }
}
