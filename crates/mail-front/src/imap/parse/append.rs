//! The arguments of APPEND (RFC 9051 6.3.12), with several messages (RFC 3502) and CATENATE (RFC 4469).
//!
//! Messages are not gathered in memory with the command, so it is parsed one line at a time.

use super::scanner::{Result, Scanner};
use crate::imap::command::{Append, AppendLine, Step};

pub fn append(input: &mut Scanner<'_>) -> Result<Append> {
    let name = input.space()?.text()?;
    let line = line(input, false)?;
    if line.steps.is_empty() { Err("a message") } else { Ok(Append { name, line }) }
}

/// Up to the next literal, or to the end of the command.
pub fn line(input: &mut Scanner<'_>, mut is_in_list: bool) -> Result<AppendLine> {
    let mut steps = Vec::new();
    while is_in_list || !input.0.trim_ascii().is_empty() {
        let step = if !is_in_list {
            steps.push(message(input)?);
            is_in_list = input.space()?.eat("CATENATE (");
            if is_in_list { part(input)? } else { text(input)? }
        } else if input.eat(")") {
            is_in_list = false;
            continue;
        } else {
            part(input.space()?)?
        };
        let is_literal = step.literal().is_some();
        steps.push(step);
        if is_literal {
            return input
                .0
                .is_empty()
                .then_some(AppendLine { steps, is_in_list })
                .ok_or("the end of the line");
        }
    }
    Ok(AppendLine { steps, is_in_list })
}

fn message(input: &mut Scanner<'_>) -> Result<Step> {
    let flags = input.peek(" (").then(|| input.space()?.flags()).transpose()?.unwrap_or_default();
    let date = input.peek(" \"").then(|| {
        let time = jiff::Timestamp::strptime("%d-%b-%Y %H:%M:%S %z", input.space()?.text()?.trim());
        time.map(|time| time.as_second())
            .map_err(|_| "a time such as \"17-Jul-1996 02:44:25 -0700\"")
    });
    Ok(Step::Message { flags, date: date.transpose()? })
}

fn part(input: &mut Scanner<'_>) -> Result<Step> {
    let kind = input.one_of("TEXT URL")?;
    input.space()?;
    if kind == "TEXT" {
        text(input)
    } else if input.peek("{") {
        input.literal().map(Step::UrlLiteral)
    } else {
        input.bytes().map(Step::Url)
    }
}

fn text(input: &mut Scanner<'_>) -> Result<Step> {
    input.eat("~");
    input.literal().map(Step::Text)
}
