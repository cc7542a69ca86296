//! Foreign text, made harmless for a terminal.
//!
//! Subjects, Message-IDs and the names of folders and files are chosen by strangers. Their control characters are
//! shown as escapes, so that the reader sees them and the terminal does not obey them.

/// Whether a character can move the cursor, change the terminal, or reorder what follows it on the screen.
fn steers(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn replace(text: &str, keeps: impl Fn(char) -> bool, escape: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match steers(letter) && !keeps(letter) {
            true => shown.push_str(&escape(letter)),
            false => shown.push(letter),
        }
    }
    shown
}

fn visible(letter: char) -> String {
    match u8::try_from(letter) {
        Ok(byte) => byte.escape_ascii().to_string(),
        Err(_) => letter.escape_unicode().to_string(),
    }
}

/// Text that must stay on one line, such as a cell of a table.
pub fn line(text: &str) -> String {
    replace(text, |_| false, visible)
}

/// Text that may have line feeds and tabs.
pub fn lines(text: &str) -> String {
    replace(text, |letter| matches!(letter, '\n' | '\t'), visible)
}

/// A JSON document with the same value. JSON itself requires escapes only below U+0020.
pub fn json(document: &str) -> String {
    replace(document, |letter| letter == '\n', |letter| format!("\\u{:04x}", u32::from(letter)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_other_text_is_kept() {
        assert_eq!(line("\x1b]0;x\x07\u{9b}\u{202e}\n\t"), r"\x1b]0;x\x07\x9b\u{202e}\n\t");
        assert_eq!(lines("a\r\n\tb\x7f"), "a\\r\n\tb\\x7f");
        let ordinary = "Grüße, 日本語, שלום, 👩\u{200d}💻, C:\\mail";
        assert_eq!(line(ordinary), ordinary);
    }

    #[test]
    fn json_keeps_its_value_with_every_character() {
        let all: String = ('\0'..='\u{2100}').collect();
        let document = json(&serde_json::to_string_pretty(&[&all]).unwrap());
        assert!(!document.chars().any(|letter| steers(letter) && letter != '\n'));
        assert_eq!(serde_json::from_str::<[String; 1]>(&document).unwrap(), [all]);
    }
}
