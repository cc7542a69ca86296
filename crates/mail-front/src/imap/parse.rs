//! From the bytes behind a tag to a command.

mod append;
mod fetch;
pub mod scanner;
mod search;
mod url;

use base64::prelude::*;
use dag_client::v1::FlagOperation;

use super::command::{Acl, AppendLine, Command, Enable, List, Resync, Select, Store};
use scanner::{Result, Scanner};
pub use url::url;

const STATUS: &str = "MESSAGES UIDNEXT UIDVALIDITY UNSEEN DELETED SIZE RECENT HIGHESTMODSEQ MAILBOXID DELETED-STORAGE APPENDLIMIT";

/// The error says what was expected where. An APPEND ends with the size of its first literal.
pub fn command(bytes: &[u8]) -> std::result::Result<Command, String> {
    whole(bytes, any)
}

/// The line of an APPEND that follows a literal.
pub fn append_line(bytes: &[u8], is_in_list: bool) -> std::result::Result<AppendLine, String> {
    whole(bytes, |input| append::line(input, is_in_list))
}

fn whole<T>(
    bytes: &[u8],
    parse: impl FnOnce(&mut Scanner<'_>) -> Result<T>,
) -> std::result::Result<T, String> {
    let mut input = Scanner(bytes);
    let read = parse(&mut input)
        .and_then(|command| input.0.trim_ascii().is_empty().then_some(command).ok_or("the end"));
    read.map_err(|expected| {
        format!("expected after {} bytes: {expected}", bytes.len() - input.0.len())
    })
}

fn any(input: &mut Scanner<'_>) -> Result<Command> {
    let by_uid = input.eat("UID ");
    let text = |input: &mut Scanner<'_>| input.space()?.text();
    let verb = input.word()?;
    Ok(match &*verb {
        "FETCH" => Command::Fetch(fetch::fetch(input, by_uid)?),
        "SEARCH" | "SORT" | "THREAD" => Command::Search(search::search(input, by_uid, &verb)?),
        "STORE" => Command::Store(store(input, by_uid)?),
        "COPY" => Command::Copy(input.space()?.set(by_uid)?, text(input)?),
        "MOVE" => Command::Move(input.space()?.set(by_uid)?, text(input)?),
        "EXPUNGE" => Command::Expunge(by_uid.then(|| input.space()?.set(true)).transpose()?),
        _ if by_uid => return Err("a command that takes UIDs"),
        "CAPABILITY" => Command::Capability,
        "NOOP" | "CHECK" => Command::Noop,
        "LOGOUT" => Command::Logout,
        "STARTTLS" => Command::StartTls,
        "NAMESPACE" => Command::Namespace,
        "IDLE" => Command::Idle,
        "COMPRESS" => input.space()?.one_of("DEFLATE").map(|_| Command::Compress)?,
        "ID" if input.eat(" NIL") => Command::Id(Vec::new()),
        "ID" => Command::Id(input.space()?.list(|input| {
            Ok((input.text()?, String::from_utf8_lossy(&input.space()?.bytes()?).into_owned()))
        })?),
        "LOGIN" => {
            let response = [Vec::new(), input.space()?.bytes()?, input.space()?.bytes()?].join(&0);
            Command::Authenticate { mechanism: "PLAIN".into(), response: Some(response) }
        }
        "AUTHENTICATE" => {
            let mechanism = input.space()?.word()?;
            let response = input.eat(" ").then(|| {
                BASE64_STANDARD.decode(input.text()?.trim_start_matches('=')).map_err(|_| "base64")
            });
            Command::Authenticate { mechanism, response: response.transpose()? }
        }
        "ENABLE" => Command::Enable(
            input.space()?.several(Scanner::word)?.iter().filter_map(|it| extension(it)).collect(),
        ),
        "SELECT" | "EXAMINE" => Command::Select(select(input, verb == "EXAMINE")?),
        "CLOSE" | "UNSELECT" => Command::Close { expunges: verb == "CLOSE" },
        "CREATE" => Command::Create(
            text(input)?,
            input.options(|it| it.expect("USE ")?.list(|it| it.expect("\\")?.word()))?.concat(),
        ),
        "DELETE" => Command::Delete(text(input)?),
        "RENAME" => Command::Rename(text(input)?, text(input)?),
        "SUBSCRIBE" | "UNSUBSCRIBE" => Command::Subscribe(text(input)?, verb == "SUBSCRIBE"),
        "LIST" => Command::List(list(input)?),
        "LSUB" => Command::List(List {
            is_lsub: true,
            only_subscribed: true,
            reference: text(input)?,
            patterns: vec![text(input)?],
            ..List::default()
        }),
        "STATUS" => Command::Status(text(input)?, status(input)?),
        "GETQUOTA" => Command::GetQuota(text(input)?),
        "GETQUOTAROOT" => Command::GetQuotaRoot(text(input)?),
        "SETQUOTA" => text(input).and(input.options(Scanner::word)).map(|_| Command::SetQuota)?,
        "SETACL" => Command::Acl(text(input)?, Acl::Set(text(input)?, text(input)?)),
        "DELETEACL" => Command::Acl(text(input)?, Acl::Set(text(input)?, String::new())),
        "GETACL" => Command::Acl(text(input)?, Acl::Get),
        "LISTRIGHTS" => Command::Acl(text(input)?, Acl::ListRights(text(input)?)),
        "MYRIGHTS" => Command::Acl(text(input)?, Acl::MyRights),
        "APPEND" => Command::Append(append::append(input)?),
        _ => return Err("a known command"),
    })
}

fn extension(name: &str) -> Option<Enable> {
    match name {
        "IMAP4REV2" => Some(Enable::Rev2),
        "CONDSTORE" => Some(Enable::Condstore),
        "QRESYNC" => Some(Enable::Qresync),
        _ => None,
    }
}

fn status(input: &mut Scanner<'_>) -> Result<Vec<&'static str>> {
    Some(input.space()?.list(|it| it.one_of(STATUS))?)
        .filter(|items| (1..=20).contains(&items.len()))
        .ok_or(STATUS)
}

fn select(input: &mut Scanner<'_>, read_only: bool) -> Result<Select> {
    let mut select = Select { name: input.space()?.text()?, read_only, ..Select::default() };
    input.options(|input| {
        select.condstore = true;
        if input.one_of("CONDSTORE QRESYNC")? == "QRESYNC" {
            let (uid_validity, modseq) = (input.expect(" (")?.number()?, input.space()?.number()?);
            let uids = if !input.peek(" (") && input.eat(" ") {
                input.set(true)?.ranges
            } else {
                vec![(1, u32::MAX)]
            };
            // The hint at sequence numbers could only shorten the answer.
            input.options(|it| it.set(true))?;
            input.expect(")")?;
            select.resync = Some(Resync { uid_validity, modseq, uids });
        }
        Ok(())
    })?;
    Ok(select)
}

fn list(input: &mut Scanner<'_>) -> Result<List> {
    let chosen = input.options(|it| it.one_of("SUBSCRIBED REMOTE RECURSIVEMATCH SPECIAL-USE"))?;
    let [only_subscribed, only_special, recursive] =
        ["SUBSCRIBED", "SPECIAL-USE", "RECURSIVEMATCH"].map(|it| chosen.contains(&it));
    if recursive && !only_subscribed {
        return Err("SUBSCRIBED with RECURSIVEMATCH");
    }
    let reference = input.space()?.text()?;
    let patterns =
        if input.space()?.peek("(") { input.list(Scanner::text)? } else { vec![input.text()?] };
    if patterns.iter().map(|it| reference.len() + it.len() + 1).sum::<usize>() > 32 << 10 {
        return Err("shorter patterns");
    }
    let mut list = List {
        reference,
        patterns,
        only_subscribed,
        only_special,
        recursive,
        shows_subscribed: only_subscribed,
        ..List::default()
    };
    if input.eat(" RETURN ") {
        input.list(|input| {
            match input.one_of("SUBSCRIBED CHILDREN SPECIAL-USE STATUS")? {
                "SUBSCRIBED" => list.shows_subscribed = true,
                "STATUS" => list.status = status(input)?,
                _ => {}
            }
            Ok(())
        })?;
    }
    Ok(list)
}

fn store(input: &mut Scanner<'_>, by_uid: bool) -> Result<Store> {
    let set = input.space()?.set(by_uid)?;
    let unchanged_since = input.options(|it| it.expect("UNCHANGEDSINCE ")?.number())?.pop();
    let operation = match input.space()?.eat("+") {
        true => FlagOperation::Add,
        false if input.eat("-") => FlagOperation::Remove,
        false => FlagOperation::Replace,
    };
    let is_silent = input.expect("FLAGS")?.eat(".SILENT");
    Ok(Store { set, unchanged_since, operation, is_silent, flags: input.space()?.flags()? })
}

#[cfg(test)]
#[path = "parse/fuzz_test.rs"]
mod fuzz;

#[cfg(test)]
#[path = "parse/parse_test.rs"]
mod tests;
