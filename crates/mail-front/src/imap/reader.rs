//! Gathers a command from its lines and literals, and answers what is none.

use super::command::{Command, Literal};
use super::failure::{self, Failure, Result};
use super::parse;
use super::parse::scanner::{Scanner, is_atom};
use crate::connection::Connection;
use crate::connection::GUEST_BYTES;
use crate::gateway::Gateway;

pub const USER_BYTES: usize = 1 << 20;
/// So many malformed commands in a row end a connection.
const MALFORMED_MAX: usize = 20;

/// The next command and its tag.
pub async fn next(
    gateway: &Gateway,
    connection: &mut Connection,
    is_logged_in: bool,
) -> Result<(String, Command)> {
    let limit = if is_logged_in { USER_BYTES } else { GUEST_BYTES };
    for _ in 0..MALFORMED_MAX {
        let line = gateway
            .stopping
            .run_until_cancelled(connection.read_line(limit))
            .await
            .ok_or_else(Failure::stopping)??;
        let mut input = Scanner(&line);
        let tag = input
            .run("a tag", |byte| byte == b']' || (is_atom(byte) && byte != b'+'))
            .ok()
            .filter(|_| input.eat(" ") || input.0.is_empty());
        match (
            tag,
            gather(connection, input.0.to_vec(), limit, is_logged_in && tag.is_some()).await,
        ) {
            (Some(tag), Ok(command)) => return Ok((tag.to_owned(), command)),
            (tag, other) => failure::answer(
                connection,
                tag.unwrap_or("*"),
                other.and(Err(Failure::bad("a command must start with a tag"))),
            )?,
        }
    }
    Err(Failure::Bye("too many malformed commands".into()))
}

async fn gather(
    connection: &mut Connection,
    mut bytes: Vec<u8>,
    limit: usize,
    may_append: bool,
) -> Result<Command> {
    let (mut line_begins, mut literals) = (0, 0);
    while let Some(Literal { mut size, waits }) = announced(&bytes[line_begins..]) {
        // Only the folder's name may be a literal before the message.
        if may_append
            && literals < 2
            && let Ok(append @ Command::Append(_)) = parse::command(&bytes)
        {
            return Ok(append);
        }
        if size > limit.saturating_sub(bytes.len()) as u64 {
            let why = format!("[TOOBIG] the command exceeds the limit of {limit} bytes");
            return Err(if waits { Failure::Bad(why) } else { Failure::Bye(why) });
        }
        if waits {
            connection.line("+ go ahead");
        }
        bytes.extend(b"\r\n");
        while let Some(piece) = connection.read_some(&mut size).await? {
            bytes.extend_from_slice(&piece);
        }
        (line_begins, literals) = (bytes.len(), literals + 1);
        bytes.extend_from_slice(&connection.read_line(limit.saturating_sub(line_begins)).await?);
    }
    parse::command(&bytes).map_err(Failure::Bad)
}

/// The literal that follows a line.
fn announced(line: &[u8]) -> Option<Literal> {
    let mut input = Scanner(&line[memchr::memrchr(b'{', line)?..]);
    input.literal().ok().filter(|_| input.0.is_empty())
}
