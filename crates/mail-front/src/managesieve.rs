//! ManageSieve (RFC 5804). The nodes check and store the scripts.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::time::Duration;

use base64::prelude::*;
use dag_client::v1::{self as api, ScriptChange};
use dag_client::{Problem, Reason};
use mail_sieve::limits::{RECIPIENTS, SCRIPT_BYTES};
use tokio::time::{Instant, timeout_at};

use crate::account::{self, Account};
use crate::auth::{Attempt, Service};
use crate::connection::{Connection, GUEST_BYTES};
use crate::gateway::Gateway;
use crate::managesieve_words::{self as words, Command, Fault, string};
use crate::sign_in::{self, LOGIN_WITHIN, Refusal};

/// RFC 5804 1.2.
const IDLE_TIME: Duration = Duration::from_secs(31 * 60);

/// A NO, with its response code if it has one.
struct No(&'static str, String);

fn no(code: &'static str, text: impl Display) -> No {
    No(code, text.to_string())
}

impl From<Fault> for No {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::TooLarge => no("QUOTA/MAXSIZE", "a script can have 1 MiB"),
            Fault::Syntax(why) => no("", why),
        }
    }
}

impl From<account::Error> for No {
    fn from(error: account::Error) -> Self {
        use account::Refusal::{Busy, Limit, Unavailable};
        match error {
            account::Error::Refused(Busy | Limit | Unavailable, why) => No("TRYLATER", why),
            account::Error::Refused(_, why) => No("", why),
            account::Error::UnknownOutcome { .. } => {
                no("TRYLATER", "the mail store did not respond")
            }
        }
    }
}

impl From<dag_client::Error> for No {
    fn from(error: dag_client::Error) -> Self {
        let Some(problem) = error.problem() else { return account::Error::of_read(error).into() };
        match (problem.reason, problem.facts.check.as_deref()) {
            (_, Some(Problem::SCRIPT_NOT_FOUND)) => no("NONEXISTENT", "there is no such script"),
            (_, Some(Problem::SCRIPT_EXISTS)) => no("ALREADYEXISTS", "a script has this name"),
            (_, Some(Problem::SCRIPT_ACTIVE)) => {
                no("ACTIVE", "the script is active; deactivate it first")
            }
            (_, Some(Problem::SCRIPT_INVALID)) => no("", &problem.message),
            (_, Some(Problem::SCRIPT_NAME | "script_name_bytes")) => {
                no("", "a name has 1 to 512 bytes, without / and control characters")
            }
            (Reason::LimitExceeded, Some("scripts")) => {
                no("QUOTA/MAXSCRIPTS", "there are too many scripts")
            }
            (Reason::LimitExceeded, _) => no("QUOTA", "the scripts are too large"),
            _ => account::Error::of_read(error).into(),
        }
    }
}

fn respond(connection: &mut Connection, result: Result<(), No>) {
    match result {
        Ok(()) => connection.line("OK \"done\""),
        Err(No("", why)) => connection.line(format_args!("NO {}", string(&why))),
        Err(No(code, why)) => connection.line(format_args!("NO ({code}) {}", string(&why))),
    }
}

pub async fn serve(gateway: &Gateway, connection: &mut Connection) -> io::Result<()> {
    match converse(gateway, connection).await {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            connection.line(format_args!("BYE {}", string(&error.to_string())));
            Ok(())
        }
        other => other,
    }
}

async fn converse(gateway: &Gateway, connection: &mut Connection) -> io::Result<()> {
    let too_many = || io::Error::new(ErrorKind::InvalidData, sign_in::TOO_MANY_GUESTS);
    let mut slot = sign_in::admit(gateway, connection).ok_or_else(too_many)?;
    let mut is_proxy = slot.is_none();
    let (end, mut account) = (Instant::now() + LOGIN_WITHIN, None::<Account<'_>>);
    capabilities(gateway, connection, None);
    connection.line("OK \"Holdfast\"");
    loop {
        let command = match account {
            Some(_) => words::read_command(connection, SCRIPT_BYTES).await?,
            None => timeout_at(end, words::read_command(connection, GUEST_BYTES)).await??,
        };
        let result = match command {
            Err(fault) => Err(fault.into()),
            Ok(Command { name, arguments }) => match (&*name, &arguments[..], &mut account) {
                ("LOGOUT", [], _) => {
                    connection.line("OK \"logged out\"");
                    return Ok(());
                }
                ("NOOP", [], _) => Ok(()),
                ("NOOP", [tag], _) => {
                    connection.line(format_args!("OK (TAG {}) \"done\"", string(tag)));
                    continue;
                }
                ("CAPABILITY", [], account) => {
                    capabilities(gateway, connection, account.as_ref());
                    Ok(())
                }
                ("STARTTLS", [], None) => {
                    match gateway.certificate.as_ref().filter(|_| !connection.has_tls) {
                        None => Err(no("", "TLS is not available, or is in use")),
                        Some(certificate) => {
                            respond(connection, Ok(()));
                            connection.start_tls(certificate).await?;
                            // RFC 5804 2.2.
                            capabilities(gateway, connection, None);
                            Ok(())
                        }
                    }
                }
                ("AUTHENTICATE", [mechanism, response @ ..], None) if response.len() < 2 => {
                    match authenticate(gateway, connection, mechanism, response.first()).await? {
                        Err(refused) => Err(refused),
                        Ok(identity) => {
                            drop(slot.take());
                            match Account::open(gateway, identity, false).await {
                                Ok(opened) => account = Some(opened),
                                Err(error) => {
                                    respond(connection, Err(error.into()));
                                    return Ok(());
                                }
                            }
                            connection.read_timeout = IDLE_TIME;
                            Ok(())
                        }
                    }
                }
                ("XCLIENT", words, None) if is_proxy => {
                    is_proxy = !sign_in::take_client(connection, words.iter().map(String::as_str));
                    Ok(())
                }
                (_, _, None) => Err(no("", "log in first")),
                (name, arguments, Some(account)) => {
                    Box::pin(manage(connection, account, name, arguments)).await
                }
            },
        };
        respond(connection, result);
    }
}

/// RFC 5804 1.7.
fn capabilities(gateway: &Gateway, connection: &mut Connection, account: Option<&Account<'_>>) {
    let mut list = vec![
        ("IMPLEMENTATION", "Holdfast".to_owned()),
        ("SIEVE", mail_sieve::EXTENSIONS.join(" ")),
        ("NOTIFY", "mailto".into()),
        ("MAXREDIRECTS", RECIPIENTS.to_string()),
        ("VERSION", "1.0".into()),
    ];
    let mechanisms =
        sign_in::takes_passwords(gateway, connection).then(|| gateway.authenticator.mechanisms());
    list.push(account.map_or(("SASL", mechanisms.unwrap_or_default().join(" ")), |it| {
        ("OWNER", it.address.clone())
    }));
    list.iter()
        .for_each(|(name, value)| connection.line(format_args!("\"{name}\" {}", string(value))));
    if gateway.settings.imap.proxies.contains(connection.peer) && account.is_none() {
        connection.line("\"XCLIENT\"");
    }
    if gateway.certificate.is_some() && !connection.has_tls && account.is_none() {
        connection.line("\"STARTTLS\"");
    }
}

async fn authenticate(
    gateway: &Gateway,
    connection: &mut Connection,
    mechanism: &str,
    response: Option<&String>,
) -> io::Result<Result<crate::auth::Identity, No>> {
    let (attempt, mechanism) =
        (Attempt::new(Service::Sieve, connection.peer), mechanism.to_ascii_uppercase());
    let identity = match response.map(|it| BASE64_STANDARD.decode(it)).transpose() {
        Ok(response) => {
            sign_in::authenticate(gateway, connection, attempt, &mechanism, response).await?
        }
        Err(_) => Err(Refusal::Cancelled),
    };
    Ok(identity.map_err(|refusal| match refusal {
        Refusal::NeedsTls => no("ENCRYPT-NEEDED", refusal.text()),
        Refusal::Unavailable => no("TRYLATER", refusal.text()),
        _ => no("", refusal.text()),
    }))
}

/// The commands about scripts.
async fn manage(
    connection: &mut Connection,
    account: &mut Account<'_>,
    name: &str,
    arguments: &[String],
) -> Result<(), No> {
    account.require_barrier();
    let (client, mailbox) = (&account.client, account.place.mailbox);
    let list = |name: &str| {
        client.list_scripts(
            mailbox,
            api::ListScriptsRequest { name: name.into(), ..Default::default() },
        )
    };
    let change = |change: ScriptChange, name: &String| api::ChangeScriptRequest {
        change: change.into(),
        name: name.clone(),
        ..Default::default()
    };
    let request = match (name, arguments) {
        ("LISTSCRIPTS", []) => {
            for script in list("").await?.scripts {
                connection.line(format_args!(
                    "{}{}",
                    string(&script.name),
                    if script.active { " ACTIVE" } else { "" }
                ));
            }
            return Ok(());
        }
        ("GETSCRIPT", [name]) if name.is_empty() => {
            return Err(no("NONEXISTENT", "there is no such script"));
        }
        ("GETSCRIPT", [name]) => {
            let text = list(name).await?.scripts.pop().unwrap_or_default().text;
            connection.line(format_args!("{{{}}}\r\n{text}", text.len()));
            return Ok(());
        }
        ("CHECKSCRIPT", [text]) => {
            client
                .test_script(
                    mailbox,
                    api::TestScriptRequest { text: Some(text.clone()), ..Default::default() },
                )
                .await?;
            return Ok(());
        }
        ("HAVESPACE", [name, size]) => {
            let size = size.parse().map_err(|_| no("", "invalid size"))?;
            return has_space(&list("").await?.scripts, name, size);
        }
        ("PUTSCRIPT", [name, text]) => {
            api::ChangeScriptRequest { text: text.clone(), ..change(ScriptChange::Save, name) }
        }
        ("RENAMESCRIPT", [name, new]) => {
            api::ChangeScriptRequest { new_name: new.clone(), ..change(ScriptChange::Rename, name) }
        }
        ("SETACTIVE", [name]) => change(ScriptChange::Activate, name),
        ("DELETESCRIPT", [name]) => change(ScriptChange::Remove, name),
        _ => return Err(no("", "unknown command, or wrong arguments")),
    };
    client.change_script(mailbox, request).await?;
    Ok(())
}

fn has_space(scripts: &[api::Script], name: &str, size: u64) -> Result<(), No> {
    let others = scripts.iter().filter(|it| it.name != name);
    if size > SCRIPT_BYTES as u64 {
        Err(Fault::TooLarge.into())
    } else if others.clone().count() >= dag_api::limits::SCRIPTS_MAX {
        Err(no("QUOTA/MAXSCRIPTS", "there are too many scripts"))
    } else if others.map(|it| it.size).sum::<u64>() + size > dag_api::limits::SCRIPTS_BYTES_MAX {
        Err(no("QUOTA", "the scripts are too large"))
    } else {
        Ok(())
    }
}
