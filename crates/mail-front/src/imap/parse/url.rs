//! The URLs of CATENATE: relative ones, which name a message in the user's own mailbox (RFC 4469 3, RFC 5092 11).

use dag_client::v1::SectionRequest;

use super::scanner::{Result, Scanner};
use crate::imap::command::Url;

/// `/folder;UIDVALIDITY=1/;UID=2/;SECTION=3/;PARTIAL=4.5`, of which only the UID is required.
pub fn url(bytes: &[u8]) -> Result<Url> {
    let mut input = Scanner(bytes);
    if input.peek("imap:") || input.peek("//") {
        return Err("a relative URL, such as /Drafts/;UID=1");
    }
    input.eat("/");
    let folder = input.run("a folder", |byte| byte != b';').unwrap_or_default();
    let folder = unescaped(folder.strip_suffix('/').unwrap_or(folder))?;
    let mut uid_validity = None;
    if input.eat(";UIDVALIDITY=") {
        uid_validity = Some(input.number()?);
        input.expect("/")?;
    }
    let uid = Some(input.expect(";UID=")?.number()?).filter(|uid| *uid > 0).ok_or("a UID")?;
    let mut section = SectionRequest::default();
    if input.eat("/;SECTION=") {
        let name = unescaped(input.run("a section", |byte| byte != b'/')?)? + "]";
        let mut name = Scanner(name.as_bytes());
        section = super::fetch::section(&mut name, "BODY.PEEK")?.request;
        if !name.0.is_empty() {
            return Err("a section");
        }
    }
    if input.eat("/;PARTIAL=") {
        section.offset = input.number()?;
        section.length = input.eat(".").then(|| input.number()).transpose()?;
    }
    let folder = Some(folder).filter(|it| !it.is_empty());
    input.0.is_empty().then_some(Url { folder, uid_validity, uid, section }).ok_or("the end")
}

/// RFC 3986 2.1.
fn unescaped(text: &str) -> Result<String> {
    let is_escape = |piece: &str| piece.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err("two hexadecimal digits after %");
    }
    percent_encoding::percent_decode_str(text).decode_utf8().map(Into::into).map_err(|_| "UTF-8")
}
