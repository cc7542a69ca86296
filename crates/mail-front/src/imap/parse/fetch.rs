//! The arguments of FETCH (RFC 9051 6.4.5).

use dag_client::v1::SectionRequest;

use super::scanner::{Result, Scanner, is_atom};
use crate::imap::command::{Fetch, Item, Section};
use crate::imap::write::quoted;

pub fn fetch(input: &mut Scanner<'_>, by_uid: bool) -> Result<Fetch> {
    let mut fetch = Fetch { set: input.space()?.set(by_uid)?, ..Fetch::default() };
    if !input.space()?.peek("(") {
        item(input, &mut fetch)?;
    } else if input.list(|input| item(input, &mut fetch))?.is_empty() {
        return Err("something to fetch");
    }
    input.options(|input| {
        match input.one_of("CHANGEDSINCE VANISHED")? {
            "VANISHED" => fetch.vanished = true,
            _ => fetch.changed_since = Some(input.space()?.number()?),
        }
        Ok(())
    })?;
    if fetch.vanished && !(by_uid && fetch.changed_since.is_some()) {
        return Err("UID and CHANGEDSINCE with VANISHED");
    }
    if fetch.sections.len() > 60 || fetch.sections.iter().any(|it| it.request.fields.len() > 256) {
        return Err("at most 60 sections, with 256 fields each");
    }
    Ok(fetch)
}

fn item(input: &mut Scanner<'_>, fetch: &mut Fetch) -> Result<()> {
    const FULL: [Item; 5] =
        [Item::Flags, Item::InternalDate, Item::Size, Item::Envelope, Item::Body];
    let name = input.word()?;
    let items: &[Item] = match &*name {
        "BODY" | "BODY.PEEK" | "BINARY" | "BINARY.PEEK" | "BINARY.SIZE" if input.eat("[") => {
            fetch.sections.push(section(input, &name)?);
            &[]
        }
        "RFC822" | "RFC822.HEADER" | "RFC822.TEXT" => {
            let request = SectionRequest {
                section: name.strip_prefix("RFC822.").unwrap_or_default().into(),
                ..Default::default()
            };
            fetch.sections.push(Section {
                marks_seen: request.section != "HEADER",
                label: name,
                request,
                only_size: false,
            });
            &[]
        }
        "FAST" => &FULL[..3],
        "ALL" => &FULL[..4],
        "FULL" => &FULL,
        "UID" => &[Item::Uid],
        "FLAGS" => &[Item::Flags],
        "MODSEQ" => &[Item::ModSeq],
        "SAVEDATE" => &[Item::SaveDate],
        "INTERNALDATE" => &[Item::InternalDate],
        "RFC822.SIZE" => &[Item::Size],
        "EMAILID" => &[Item::EmailId],
        "THREADID" => &[Item::ThreadId],
        "ENVELOPE" => &[Item::Envelope],
        "BODY" => &[Item::Body],
        "BODYSTRUCTURE" => &[Item::BodyStructure],
        "PREVIEW" => {
            input.eat(" (LAZY)");
            &[Item::Preview]
        }
        _ => return Err("something that can be fetched"),
    };
    fetch.items.extend(items);
    Ok(())
}

/// Behind the opening bracket.
pub fn section(input: &mut Scanner<'_>, name: &str) -> Result<Section> {
    let path = if input.peek("]") { String::new() } else { input.word()? };
    let levels: Vec<&str> = path.split('.').collect();
    let (numbers, text) = levels
        .split_at(levels.iter().take_while(|it| it.parse().is_ok_and(|it: u32| it > 0)).count());
    let mut request = SectionRequest {
        section: path.clone(),
        decoded: name.starts_with("BINARY"),
        ..Default::default()
    };
    let mut label = format!("{}[{path}", name.trim_end_matches(".PEEK"));
    match (numbers, text) {
        ([], [""]) | (_, []) => {}
        _ if request.decoded => return Err("the number of a part"),
        (_, ["HEADER" | "TEXT"]) | ([_, ..], ["MIME"]) => {}
        (_, ["HEADER", "FIELDS", not @ ..]) if matches!(not, [] | ["NOT"]) => {
            request.section = levels[..=numbers.len()].join(".");
            (request.fields, request.except_fields) =
                (input.space()?.list(Scanner::text)?, !not.is_empty());
            let is_name = |name: &String| name.bytes().all(|byte| matches!(byte, b' '..=b'~'));
            if request.fields.is_empty()
                || !request.fields.iter().all(|it| !it.is_empty() && is_name(it))
            {
                return Err("names of header fields");
            }
            let shown =
                |name: &String| if name.bytes().all(is_atom) { name.clone() } else { quoted(name) };
            label +=
                &format!(" ({})", request.fields.iter().map(shown).collect::<Vec<_>>().join(" "));
        }
        _ => return Err("a section"),
    }
    input.expect("]")?;
    label.push(']');
    let only_size = name == "BINARY.SIZE";
    if only_size {
        request.length = Some(0);
    } else if input.eat("<") {
        (request.offset, request.length) = (input.number()?, Some(input.expect(".")?.number()?));
        input.expect(">")?;
        label += &format!("<{}>", request.offset);
    }
    Ok(Section { label, request, marks_seen: !name.contains('.'), only_size })
}
