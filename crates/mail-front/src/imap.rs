//! IMAP4rev1 and rev2 (RFC 3501, RFC 9051). Commands run one after the other; before each one's answer the client is
//! told what changed in its folder.
//!
//! | module | job |
//! | --- | --- |
//! | [`reader`], [`parse`], [`command`] | from bytes to a command |
//! | [`login`] | everything before the login |
//! | [`session`], [`failure`], [`code`] | the state after it; NO, BAD or no answer; response codes |
//! | [`select`], [`keywords`], [`idle`] | the selected folder, and its news |
//! | [`namespace`], [`list`], [`manage`], [`acl`] | folders, their names and their rights |
//! | [`fetch`], [`change`], [`transfer`], [`upload`], [`append`] | messages |
//! | [`listing`], [`read_ahead`] | FETCH of many messages, and of one after another |
//! | [`search`], [`sort`], [`thread`] | finding and ordering them |
//! | [`departure`] | when a call to the nodes is cancelled |
//! | [`write`], [`structure`], [`compress`] | from values to bytes |

mod acl;
mod append;
mod change;
mod code;
mod command;
mod compress;
mod departure;
mod failure;
mod fetch;
mod idle;
mod keywords;
mod list;
mod listing;
mod login;
mod manage;
mod namespace;
mod parse;
mod read_ahead;
mod reader;
mod search;
mod select;
mod session;
mod sort;
mod structure;
mod thread;
mod transfer;
mod upload;
mod write;

use std::io;
use std::time::Duration;

use crate::connection::{Connection, printable};
use crate::gateway::Gateway;
use crate::probe;
use code::Code;
use command::{Command, Enable};
use failure::{Failure, Result};
use session::Session;

pub async fn serve(
    gateway: &Gateway,
    connection: &mut Connection,
    is_reading_room: bool,
) -> io::Result<()> {
    let Err(end) = converse(gateway, connection, is_reading_room).await else { return Ok(()) };
    match end {
        Failure::Broken(error) => return Err(error),
        Failure::Bye(why) | Failure::Bad(why) | Failure::No(_, why) => {
            connection.line(format!("* BYE {}", printable(why)))
        }
    }
    Ok(())
}

async fn converse(
    gateway: &Gateway,
    connection: &mut Connection,
    is_reading_room: bool,
) -> Result<()> {
    let Some(account) = Box::pin(login::run(gateway, connection, is_reading_room)).await? else {
        return Ok(());
    };
    // RFC 9051 5.4.
    connection.read_timeout = Duration::from_secs(31 * 60);
    let is_probe = probe::is_place(account.place);
    let mut session = Session::new(gateway, connection, account);
    loop {
        let (tag, command) = reader::next(gateway, session.connection, true).await?;
        let queues = gateway.queues(is_reading_room);
        let queue = match command {
            Command::Search(_) => &queues.searches,
            Command::Append(_) | Command::Copy(..) => &queues.additions,
            _ => &queues.others,
        };
        session.account.client = session.account.client.with_queue(queue);
        let compresses = matches!(command, Command::Compress) && !session.is_compressed;
        let result = match command {
            Command::Logout => return login::log_out(session.connection, &tag),
            // Apart from the others, whose state is large: thousands of sessions wait here.
            Command::Idle => session.idle().await,
            command => {
                let began = std::time::Instant::now();
                let work = Box::pin(run(&mut session, &tag, command));
                let result = probe::scope(is_probe, work).await;
                session.count_barriers();
                if !is_probe {
                    gateway.metrics.command_durations.since(began);
                }
                result
            }
        };
        if !is_probe {
            gateway.metrics.commands.count(result.as_ref().map_or_else(Failure::kind, |_| "ok"));
        }
        failure::answer(session.connection, &tag, result)?;
        if compresses {
            session.connection.wrap(compress::Deflated::new).await?;
            session.is_compressed = true;
        }
    }
}

async fn run(session: &mut Session<'_>, tag: &str, command: Command) -> Result {
    // RFC 9051 5.5: the next command may be under way, with the numbers of before.
    let keeps_numbers = command.keeps_numbers();
    let adds_messages = matches!(command, Command::Append(_) | Command::Copy(..));
    let is_read = command.is_read();
    let is_fetch = matches!(command, Command::Fetch(_));
    session.start_command();
    if !command.reports_news() {
        return carry_out(session, tag, command).await;
    }
    let result = match carry_out(session, tag, command).await {
        // The other messages have been sent, with the flags that this has set.
        result @ Err(Failure::No(Code::Corruption, _)) if is_fetch => result,
        Err(Failure::No(_, why) | Failure::Bad(why)) if session.has_changed => {
            return Err(Failure::Bye(format!("the command was only partly executed: {why}")));
        }
        result @ (Ok(_) | Err(Failure::No(Code::ExpungeIssued, _))) => result,
        failed => return failed,
    };
    match session.tell_news(!keeps_numbers).await {
        Ok(()) => {}
        // NO would deny a change that was made. After a read, OK would claim that there is no news.
        Err(Failure::No(..)) if !is_read || session.has_changed => {}
        Err(end) => {
            // Without its response the client would repeat the command, and store the messages twice.
            if adds_messages && result.is_ok() && matches!(end, Failure::Bye(_)) {
                failure::answer(session.connection, tag, result)?;
            }
            return Err(end);
        }
    }
    match (result, &session.selected) {
        // The messages that this COPY did not find may have been copied by a site that was lost during the command.
        (Err(_), Some(selected)) if adds_messages && selected.was_reloaded => {
            Err(Failure::Bye("[UNAVAILABLE] the outcome of the command is unknown".into()))
        }
        (Ok(None), Some(selected)) if !selected.view.gone().is_empty() => {
            Ok(Some(Code::ExpungeIssued))
        }
        (Ok(Some(Code::HighestModSeq(_))), Some(selected)) => {
            Ok(Some(Code::HighestModSeq(selected.told_modseq)))
        }
        (result, _) => result,
    }
}

async fn carry_out(session: &mut Session<'_>, tag: &str, command: Command) -> Result {
    match command {
        Command::Capability => session.connection.line(format!(
            "* CAPABILITY {}",
            login::capabilities_of(session.gateway, &session.account)
        )),
        Command::Id(_) => session.connection.line(login::ID),
        Command::Namespace => session.namespace(),
        Command::Acl(name, acl) => session.acl(&name, acl).await?,
        Command::Compress if session.is_compressed => {
            return Err(Failure::no(Code::CompressionActive, "DEFLATE is already active"));
        }
        Command::Noop | Command::Idle | Command::Logout | Command::Compress => {}
        Command::Enable(extensions) => enable(session, &extensions),
        Command::StartTls | Command::Authenticate { .. } => {
            return Err(Failure::bad("already logged in"));
        }
        Command::Select(select) => return session.select(select).await,
        Command::Close { expunges } => session.close(expunges).await?,
        Command::Create(name, uses) => return session.create(&name, &uses).await,
        Command::Delete(name) => session.delete(&name).await?,
        Command::Rename(from, to) => session.rename(&from, &to).await?,
        Command::Subscribe(name, subscribed) => session.subscribe(&name, subscribed).await?,
        Command::List(list) => session.list(list).await?,
        Command::Status(name, items) => session.status(&name, &items).await?,
        Command::GetQuota(root) if !root.is_empty() => {
            return Err(Failure::no(Code::NonExistent, "the quota root is \"\""));
        }
        Command::GetQuota(_) => session.quota(None).await?,
        Command::GetQuotaRoot(name) => session.quota(Some(&name)).await?,
        Command::SetQuota => {
            return Err(Failure::no(Code::NoPerm, "only an administrator can set quotas"));
        }
        Command::Append(append) => return session.append(append).await,
        Command::Expunge(set) => return session.expunge(set.as_ref()).await,
        Command::Fetch(fetch) => {
            session.fetch(fetch).await?;
            if let Some(why) = session.describe_damage() {
                return Err(Failure::No(Code::Corruption, why));
            }
        }
        Command::Search(search) => {
            session.search(tag, search).await?;
            // An untagged NO is a warning (RFC 9051 7.1.2).
            if let Some(why) = session.describe_damage() {
                session.connection.line(format_args!("* NO [{}] {why}", Code::Corruption));
            }
        }
        Command::Store(store) => return session.store(store).await,
        Command::Copy(set, name) => return session.copy(&set, &name).await,
        Command::Move(set, name) => return session.move_to(&set, &name).await,
    }
    Ok(None)
}

fn enable(session: &mut Session<'_>, extensions: &[Enable]) {
    let mut line = "* ENABLED".to_owned();
    for extension in extensions {
        let (name, is_on) = match extension {
            Enable::Rev2 => (" IMAP4rev2", &mut session.is_rev2),
            Enable::Condstore => (" CONDSTORE", &mut session.has_condstore),
            Enable::Qresync => (" QRESYNC", &mut session.has_qresync),
        };
        *is_on = true;
        line.push_str(name);
    }
    session.has_condstore |= session.has_qresync;
    session.connection.line(line);
}
