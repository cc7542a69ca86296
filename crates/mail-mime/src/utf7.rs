//! Folder names in modified UTF-7, as IMAP and Maildirs have them.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::*;

/// Some programs pad a name, or leave bits set behind its last letter.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// RFC 3501 5.1.3.
pub fn utf7(name: &str) -> String {
    let is_plain = |unit: &u16| (0x20..0x7f).contains(unit);
    let units: Vec<u16> = name.encode_utf16().collect();
    let encode = |run: &[u16]| match is_plain(&run[0]) {
        true => String::from_utf16_lossy(run).replace('&', "&-"),
        false => {
            let bytes: Vec<u8> = run.iter().flat_map(|unit| unit.to_be_bytes()).collect();
            format!("&{}-", BASE64_STANDARD_NO_PAD.encode(bytes).replace('/', ","))
        }
    };
    units.chunk_by(|one, next| is_plain(one) == is_plain(next)).map(encode).collect()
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
    let bytes = LENIENT_BASE64.decode(letters.replace(',', "/")).ok()?;
    let units = bytes.as_chunks().0.iter().map(|pair| u16::from_be_bytes(*pair));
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

    /// RFC 3501 5.1.3.
    #[test]
    fn names_are_written_in_modified_utf7() {
        for (name, written) in [
            ("~peter/mail/台北/日本語", "~peter/mail/&U,BTFw-/&ZeVnLIqe-"),
            ("R&D", "R&-D"),
            ("Entwürfe", "Entw&APw-rfe"),
            ("🎈", "&2DzfiA-"),
            ("", ""),
        ] {
            assert_eq!(utf7(name), written);
            assert_eq!(from_utf7(written), name);
        }
    }
}
