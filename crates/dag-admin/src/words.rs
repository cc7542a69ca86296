//! Amounts and states as they are shown.

use dag_api::admin::v1::NodeState;

/// A state as programs read it: as the API names it, without the name of its kind.
pub fn state_name(state: &'static str, kind: &str) -> &'static str {
    match state.strip_prefix(kind) {
        Some("UNSPECIFIED") | None => "UNKNOWN",
        Some(name) => name,
    }
}

/// A number of mailboxes in words.
pub fn mailboxes(count: u64) -> String {
    format!("{count} {}", if count == 1 { "mailbox" } else { "mailboxes" })
}

/// A number of messages in words.
pub fn messages(count: u64) -> String {
    format!("{count} {}", if count == 1 { "message" } else { "messages" })
}

/// Sixteen bytes or so in hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// A word as a shell must be given it.
pub fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:@,=+".contains(letter);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// A node's state in the words of the API.
pub fn node_state(state: NodeState) -> &'static str {
    state_name(state.as_str_name(), "NODE_STATE_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_read_as_people_write_them() {
        assert_eq!(hex(&[0, 255]), "00ff");
        assert_eq!(state_name("NODE_STATE_MEMBER", "NODE_STATE_"), "MEMBER");
        assert_eq!(state_name("NODE_STATE_UNSPECIFIED", "NODE_STATE_"), "UNKNOWN");
    }
}
