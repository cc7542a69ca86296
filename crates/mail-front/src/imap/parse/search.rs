//! The arguments of SEARCH (RFC 9051 6.4.4), SORT and THREAD (RFC 5256, RFC 5267 3).

use dag_client::v1::FieldText;
use dag_client::v1::query::Condition;
use jiff::civil::{Date, date};

use super::scanner::{Result, Scanner, system_flag};
use crate::imap::command::{Key, Search, Threading};

const DEPTH_MAX: usize = 32;
const DAY: i64 = 86_400;

pub fn search(input: &mut Scanner<'_>, by_uid: bool, verb: &str) -> Result<Search> {
    let returns = (verb != "THREAD" && input.eat(" RETURN "))
        .then(|| input.list(|it| it.one_of("MIN MAX COUNT ALL SAVE")))
        .transpose()?;
    let mut order = Vec::new();
    if verb == "SORT" {
        order = input.space()?.list(|input| {
            let is_reversed = input.eat("REVERSE ");
            Ok((
                input.one_of("ARRIVAL CC DATE DISPLAYFROM DISPLAYTO FROM SIZE SUBJECT TO")?,
                is_reversed,
            ))
        })?;
        if !(1..=18).contains(&order.len()) {
            return Err("some keys to sort by");
        }
    }
    let mut threading = None;
    if verb == "THREAD" {
        threading = Some(match input.space()?.one_of("ORDEREDSUBJECT REFERENCES")? {
            "REFERENCES" => Threading::References,
            _ => Threading::OrderedSubject,
        });
    }
    let charset =
        (verb != "SEARCH" || input.eat(" CHARSET")).then(|| input.space()?.text()).transpose()?;
    let named = charset.as_deref().unwrap_or("UTF-8");
    let key = Key::AllOf(input.space()?.several(|input| key(input, named, 0))?);
    Ok(Search { by_uid, returns, order, threading, charset, key })
}

fn key(input: &mut Scanner<'_>, charset: &str, depth: usize) -> Result<Key> {
    if depth > DEPTH_MAX {
        return Err("at most 32 levels");
    }
    match input.0.first() {
        Some(b'(') => return input.list(|input| key(input, charset, depth + 1)).map(Key::AllOf),
        Some(b'0'..=b'9' | b'*' | b'$') => return input.set(false).map(Key::Set),
        _ => {}
    }
    let name = input.word()?;
    Ok(match &*name {
        "ALL" | "OLD" | "SAVEDATESUPPORTED" => Key::AllOf(Vec::new()),
        "NEW" | "RECENT" => Key::AnyOf(Vec::new()),
        "NOT" => Key::NoneOf(vec![key(input.space()?, charset, depth + 1)?]),
        "OR" => alternatives(input, charset, depth)?,
        "UID" => Key::Set(input.space()?.set(true)?),
        "BCC" | "CC" | "FROM" | "SUBJECT" | "TO" => {
            Key::Term(Condition::Field(FieldText { name, text: term(input, charset)? }))
        }
        "HEADER" => Key::Term(Condition::Field(FieldText {
            name: text(input)?,
            text: term(input, charset)?,
        })),
        "BODY" => Key::Term(Condition::Body(term(input, charset)?)),
        "TEXT" => Key::Term(Condition::Text(term(input, charset)?)),
        "KEYWORD" => Key::Term(Condition::Keyword(text(input)?)),
        "UNKEYWORD" => not(Condition::Keyword(text(input)?)),
        "EMAILID" => Key::Term(Condition::EmailId(text(input)?)),
        "THREADID" => Key::Term(Condition::ThreadId(text(input)?)),
        "LARGER" => Key::Term(Condition::LargerThan(input.space()?.number()?)),
        "SMALLER" => input
            .space()?
            .number::<u64>()?
            .checked_sub(1)
            .map_or(Key::AnyOf(Vec::new()), |most| not(Condition::LargerThan(most))),
        "MODSEQ" => {
            // A message has one MODSEQ, whichever flag is named.
            if input.peek(" \"") {
                text(input).and(input.space()?.one_of("PRIV SHARED ALL"))?;
            }
            Key::Term(Condition::ChangedSince(input.space()?.number::<u64>()?.saturating_sub(1)))
        }
        "YOUNGER" => Key::Younger(interval(input)?),
        // Both keys include their limit.
        "OLDER" => Key::NoneOf(vec![Key::Younger(interval(input)? - 1)]),
        "BEFORE" | "ON" | "SINCE" => day(input, &name, Condition::ReceivedSince)?,
        "SENTBEFORE" | "SENTON" | "SENTSINCE" => day(input, &name, Condition::SentSince)?,
        "SAVEDBEFORE" | "SAVEDON" | "SAVEDSINCE" => day(input, &name, Condition::SavedSince)?,
        _ => match (system_flag(&name), name.strip_prefix("UN").and_then(system_flag)) {
            (Some(flag), _) => Key::Term(Condition::Flags(flag)),
            (_, Some(flag)) => not(Condition::Flags(flag)),
            _ => return Err("a search key"),
        },
    })
}

/// Programs chain hundreds of ORs; they are one level here.
fn alternatives(input: &mut Scanner<'_>, charset: &str, depth: usize) -> Result<Key> {
    let (mut keys, mut wanted) = (Vec::new(), 2);
    while keys.len() < wanted {
        match input.peek(" OR ") && input.eat(" OR") {
            true => wanted += 1,
            false => keys.push(key(input.space()?, charset, depth + 1)?),
        }
    }
    Ok(Key::AnyOf(keys))
}

/// An unknown charset is refused later, by its name.
fn term(input: &mut Scanner<'_>, charset: &str) -> Result<String> {
    let bytes = input.space()?.bytes()?;
    Ok(mail_mime::term_decoder(charset).map(|decode| decode(&bytes)).unwrap_or_default())
}

fn text(input: &mut Scanner<'_>) -> Result<String> {
    Ok(String::from_utf8_lossy(&input.space()?.bytes()?).into_owned())
}

fn interval(input: &mut Scanner<'_>) -> Result<u32> {
    Some(input.space()?.number()?).filter(|seconds| *seconds > 0).ok_or("1 second or more")
}

fn not(condition: Condition) -> Key {
    Key::NoneOf(vec![Key::Term(condition)])
}

fn day(input: &mut Scanner<'_>, name: &str, since: fn(i64) -> Condition) -> Result<Key> {
    let day = Date::strptime("%d-%b-%Y", text(input)?).map_err(|_| "a date such as 1-Feb-1994")?;
    let begin = day.duration_since(date(1970, 1, 1)).as_secs();
    Ok(match name {
        _ if name.ends_with("BEFORE") => not(since(begin)),
        _ if name.ends_with("SINCE") => Key::Term(since(begin)),
        _ => Key::AllOf(vec![Key::Term(since(begin)), not(since(begin + DAY))]),
    })
}
