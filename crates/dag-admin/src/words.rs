//! Amounts and states as they are shown.

/// A state as programs read it: as the API names it, without the name of its kind.
pub fn state_name(state: &'static str, kind: &str) -> &'static str {
    match state.strip_prefix(kind) {
        Some("UNSPECIFIED") | None => "UNKNOWN",
        Some(name) => name,
    }
}

/// Bytes for people.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        (value, unit) = (value / 1024.0, unit + 1);
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// A span of milliseconds for people.
pub fn span(millis: u64) -> String {
    match millis {
        0..1_000 => format!("{millis} ms"),
        1_000..120_000 => format!("{:.1} s", millis as f64 / 1_000.0),
        120_000..7_200_000 => format!("{} min", millis / 60_000),
        _ => format!("{} h", millis / 3_600_000),
    }
}

/// Sixteen bytes or so in hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A word as a shell must be given it.
pub fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:@,=+".contains(letter);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_read_as_people_write_them() {
        assert_eq!(bytes(12), "12 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(span(15), "15 ms");
        assert_eq!(span(1_500), "1.5 s");
        assert_eq!(span(600_000), "10 min");
        assert_eq!(hex(&[0, 255]), "00ff");
        assert_eq!(state_name("NODE_STATE_MEMBER", "NODE_STATE_"), "MEMBER");
        assert_eq!(state_name("NODE_STATE_UNSPECIFIED", "NODE_STATE_"), "UNKNOWN");
    }
}
