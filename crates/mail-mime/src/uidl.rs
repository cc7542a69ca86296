//! Writes a message's unique ID from its UID and the UIDVALIDITY, as Dovecot's `pop3_uidl_format` does.

use std::fmt::{self, Display};

/// RFC 1939 7.
const LENGTH_MAX: usize = 70;

/// A value of `pop3.uidl_format`.
#[derive(Debug, Clone)]
pub struct UidlFormat {
    text: String,
    parts: Vec<Part>,
}

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    Number { is_uid: bool, is_hexadecimal: bool, width: usize },
}

impl UidlFormat {
    /// The unique ID of a message.
    pub fn of(&self, uid: u32, uid_validity: u32) -> impl Display {
        fmt::from_fn(move |out| {
            self.parts.iter().try_for_each(|part| match *part {
                Part::Text(ref text) => out.write_str(text),
                Part::Number { is_uid, is_hexadecimal, width } => {
                    let number = if is_uid { uid } else { uid_validity };
                    if is_hexadecimal {
                        write!(out, "{number:0width$x}")
                    } else {
                        write!(out, "{number:0width$}")
                    }
                }
            })
        })
    }
}

impl Default for UidlFormat {
    fn default() -> Self {
        "%08Xu%08Xv".parse().expect("the default is valid")
    }
}

impl Display for UidlFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

impl std::str::FromStr for UidlFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WANTED: &str = "use %u for the UID and %v for the UIDVALIDITY, or forms such as %08Xu, \
                              for at most 70 visible ASCII characters";
        let mut pieces = text.split('%');
        let mut parts = vec![Part::Text(pieces.next().unwrap_or_default().into())];
        for piece in pieces {
            let (form, rest) = piece.split_once(['u', 'v']).ok_or(WANTED)?;
            let width = match form.trim_end_matches('X') {
                "" => 0,
                digits => {
                    digits.strip_prefix('0').and_then(|it| it.parse::<u8>().ok()).ok_or(WANTED)?
                }
            };
            let (is_uid, is_hexadecimal) =
                (piece[form.len()..].starts_with('u'), form.ends_with('X'));
            parts.extend([
                Part::Number { is_uid, is_hexadecimal, width: width.into() },
                Part::Text(rest.into()),
            ]);
        }
        let has_uid = parts.iter().any(|it| matches!(it, Part::Number { is_uid: true, .. }));
        let format = Self { text: text.into(), parts };
        let longest = format.of(u32::MAX, u32::MAX).to_string();
        let fits = longest.len() <= LENGTH_MAX && longest.bytes().all(|it| it.is_ascii_graphic());
        if has_uid && fits { Ok(format) } else { Err(WANTED) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_formats_of_dovecot_give_the_same_ids() {
        let of = |text: &str| text.parse::<UidlFormat>().ok().map(|it| it.of(26, 255).to_string());
        assert_eq!(UidlFormat::default().of(26, 255).to_string(), "0000001a000000ff");
        assert_eq!(
            [of("%v.%u"), of("UID%u-%v")],
            [Some("255.26".into()), Some("UID26-255".into())]
        );
        for text in ["", "%v", "%f", "%Mf%u", "%u %v", "%099u", "%{uid | hex(8)}"] {
            assert_eq!(of(text), None, "{text}");
        }
    }
}
