//! Text and TOML as editors save them. No error quotes a line, because a wrong path may lead to a file of secrets.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use serde::de::DeserializeOwned;

/// The limit stops a wrong path, such as that of a device. A node takes about 200 bytes of `dag.toml`.
const MIB_MAX: u64 = 256;

/// Reads UTF-8 text. The result has no byte order mark, and its lines end with a line feed.
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take((MIB_MAX << 20) + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MIB_MAX << 20 {
        return Err(invalid(format!("the file is larger than {MIB_MAX} MiB")));
    }
    decode(&bytes)
}

/// Reads a TOML file. See [`parse_toml`].
pub fn read_toml<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    parse_toml(&read_text(path)?)
}

/// Treats a file or directory that does not exist as none, and not as an error.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Parses TOML. An error has the number of the line, the key, and any unusual space that looks like a plain one.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> io::Result<T> {
    let text = normalized(text);
    // A string can span lines, and so can the mark of a key in it.
    let lines: Vec<&str> = text.lines().map(without_comment).collect();
    let counts: Vec<usize> = (1..=lines.len()).collect();
    let clean = counts.partition_point(|count| !has_private_key(&lines[..*count].join("\n")));
    if clean < lines.len() {
        return Err(invalid(format!("line {}: this is {MISPLACED_KEY}", clean + 1)));
    }
    toml::from_str(&text).map_err(|mut error: toml::de::Error| {
        // Without its input, the error prints the message and then the key, instead of the line.
        error.set_input(None);
        let key = error.to_string().split_off(error.message().len());
        let mut message = without_value(error.message().trim_end_matches('.'));
        if !key.trim().is_empty() {
            message += &format!(" ({})", key.trim());
        }
        let before = error.span().filter(|it| it.end > 0).and_then(|it| text.get(..it.start));
        let Some(index) = before.map(|it| it.matches('\n').count()) else {
            return invalid(message);
        };
        let is_unusual = |it: &char| *it == '\u{200b}' || (it.is_whitespace() && !it.is_ascii());
        if let Some(space) = text.lines().nth(index).and_then(|it| it.chars().find(is_unusual)) {
            let code = u32::from(space);
            message += &format!("; replace the unusual space U+{code:04X} with a plain one");
        }
        invalid(format!("line {}: {message}", index + 1))
    })
}

/// What an error says after "this is" when [`has_private_key`] holds.
pub const MISPLACED_KEY: &str =
    "a private key; save it in a file of its own, and give that file's path";

/// The path of a file with a password or a token, for an error. If no such file exists, the path may be the secret.
pub fn secret_file_name(path: &Path) -> String {
    match path.exists() {
        true => path.display().to_string(),
        false => "(the path is not shown, because it may be the secret itself)".into(),
    }
}

fn without_comment(line: &str) -> &str {
    let is_unquoted = |at: &usize| line[..*at].matches(['"', '\'']).count().is_multiple_of(2);
    &line[..line.match_indices('#').map(|(at, _)| at).find(is_unquoted).unwrap_or(line.len())]
}

/// What PEM and age files say about a key, each followed by its three alignments in Base64, as in a Kubernetes secret.
const KEY_MARKS: [[&str; 4]; 2] = [
    ["PRIVATE KEY-----", "UFJJVkFURSBLRVkt", "BSSVZBVEUgS0VZL", "QUklWQVRFIEtFWS"],
    ["AGE-SECRET-KEY-1", "QUdFLVNFQ1JFVC1L", "FHRS1TRUNSRVQtS", "BR0UtU0VDUkVULU"],
];

/// Whether a setting or an argument holds a private key. One that is pasted in place of its path would otherwise be
/// printed as the name of a missing file.
pub fn has_private_key(setting: &str) -> bool {
    let setting = setting.replace("\\n", " ");
    let mut words = setting.split(|it: char| !it.is_ascii_alphanumeric() && !"+/".contains(it));
    // Base64 may be wrapped anywhere, also within a mark. The line break may be an escape, or the letter that a shell
    // leaves of one. No mark has these letters.
    let unwrapped = setting.replace(|it: char| it.is_whitespace() || "\\rn".contains(it), "");
    let has_mark = |mark: &&str| setting.contains(mark) || unwrapped.contains(mark);
    KEY_MARKS.as_flattened().iter().any(has_mark) || words.any(is_bare_key)
}

/// PEM without its first line. PKCS #1, PKCS #8 and SEC 1 all begin with a SEQUENCE, whose length takes one to three
/// bytes, and then an INTEGER of one byte. These are the three forms that this has in Base64.
fn is_bare_key(word: &str) -> bool {
    let has = |(at, mark): (usize, &str)| word[at..].starts_with(mark);
    word.len() >= 64
        && word.starts_with('M')
        && [(3, "CAQ"), (4, "AgE"), (6, "IBA")].into_iter().any(has)
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
        return Err(invalid("the file is UTF-16 or binary; save it as UTF-8".into()));
    }
    str::from_utf8(bytes).map(normalized).map_err(|error| {
        let before = normalized(&String::from_utf8_lossy(&bytes[..error.valid_up_to()]));
        let line = before.split('\n').count();
        invalid(format!(
            "line {line} contains a character that is not valid UTF-8; save the file as UTF-8"
        ))
    })
}

fn normalized(text: &str) -> String {
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n")
}

/// Removes the string that serde quotes when it expects another type, since that may be a misplaced password.
fn without_value(message: &str) -> String {
    let rest = message.strip_prefix("invalid type: string \"");
    match rest.and_then(|it| it.rsplit_once("\", expected ")) {
        Some((_, expected)) => format!("invalid type: string, expected {expected}"),
        None => message.to_owned(),
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn read(bytes: &[u8]) -> io::Result<BTreeMap<String, bool>> {
        parse_toml(&decode(bytes)?)
    }

    #[test]
    fn any_line_ending_and_a_byte_order_mark_are_accepted() {
        for text in ["a = true\nb = true", "\u{feff}a = true\r\nb = true\r\n", "a = true\rb = true"]
        {
            assert_eq!(read(text.as_bytes()).unwrap().len(), 2, "{text:?}");
        }
    }

    #[test]
    fn a_key_without_its_first_line_is_recognised_and_a_certificate_is_not() {
        let has_key = |start: &str| has_private_key(&format!("key = '{start:x<70}'"));
        assert!(["MC4CAQAw", "MHcCAQEE", "\\nMIGHAgEAxx", "MIIEvQIBADAN"].into_iter().all(has_key));
        assert!(!["MIIBszCCAVmg", "Mail/"].into_iter().any(has_key));
        // The first lines of a PKCS #8, an RSA, an OpenSSH and an age key, and of a certificate, in Base64.
        assert!(
            [
                "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0t",
                "LS0tLS1CRUdJTiBSU0EgUFJJVkFURSBLRVktLS0tLQ==",
                "LS0tLS1CRUdJTiBPUEVOU1NIIFBSSVZBVEUgS0VZLS0tLS0=",
                "QUdFLVNFQ1JFVC1LRVktMVFQ"
            ]
            .into_iter()
            .all(has_key)
        );
        assert!(!has_key("LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t"));
    }

    #[test]
    fn an_error_has_the_place_and_the_cause_but_no_content() {
        for (bytes, expected) in [
            (&b"# a\r# f\xfcr hush\n"[..], "line 2 contains"),
            (b"\xff\xfen\0", "UTF-16"),
            (b"n\0", "UTF-16"),
            (b"# a\nhush", "line 2: "),
            (b"# AGE-SECRET-KEY-1\na = 'AGE-SECRET-KEY-1hush'", "line 2: this is a private key"),
            (b"a = '''\n-----BEGIN PRIVATE KEY-----\nhush'''", "line 2: this is a private key"),
            (b"a = '# created AGE-SECRET-KEY-1hush'", "line 1: this is a private key"),
            (b"a = 'hush' # AGE-SECRET-KEY-1", "line 1: invalid type"),
            (b"a = 'hush'", "line 1: invalid type: string, expected a boolean (in `a`)"),
            ("a = true\nb =\u{a0}true".as_bytes(), "U+00A0"),
            ("a\u{a0}= true".as_bytes(), "U+00A0"),
        ] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
        let elsewhere = read("# \u{a0}\na = yes".as_bytes()).unwrap_err();
        assert!(!elsewhere.to_string().contains("U+00A0"));
        assert!(read_text(Path::new("/dev/zero")).unwrap_err().to_string().contains("larger"));
    }

    #[test]
    fn an_encoded_key_is_found_wherever_it_is_wrapped() {
        let encoded = "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCg==";
        for at in 0..encoded.len() {
            let (start, end) = encoded.split_at(at);
            for line_break in ["\n", "\\r\\n", "n"] {
                assert!(has_private_key(&[start, line_break, end].concat()), "{at} {line_break}");
            }
            let error =
                parse_toml::<toml::Table>(&format!("key = '''{start}\n{end}'''")).unwrap_err();
            assert!(error.to_string().ends_with(MISPLACED_KEY), "{at}");
        }
    }
}
