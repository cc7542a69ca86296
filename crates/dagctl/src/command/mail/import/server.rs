//! `dagctl mail import imaps://SERVER`: one account or a list of accounts.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use dag_admin::connect::connect;
use dag_client::Client;
use futures::{StreamExt as _, TryStreamExt as _};
use mail_import::accounts::{self, Entry};
use mail_import::aliases::Aliases;
use mail_import::imap::{Access, Error, Fingerprint, Login, Secret, Server};
use mail_import::import::report::{RUN_AGAIN, Report};
use mail_import::sync::{Event, Sync};

use super::outcome::{self, OfUser};
use super::{ImportArgs, PATIENCE, mailbox, whole};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, span};
use crate::progress::Progress;

/// How often progress is written to a log, where no bar can be drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(30);

/// How mail is read from a server.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for imaps://SERVER")]
pub struct ServerArgs {
    /// File that lists one account per line as LOGIN,PASSWORD[,ADDRESS], or as LOGIN[,ADDRESS] with
    /// --master or a token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to", "users"])]
    pub accounts: Option<PathBuf>,
    /// Login name on the source server [default: the address in --to]
    #[arg(long, value_name = "NAME", requires = "to")]
    login: Option<String>,
    /// Master user on the source server, which can log in on behalf of other users
    #[arg(long, value_name = "NAME")]
    master: Option<String>,
    /// Read the password from the first line of this file [default: prompt for it]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Log in with XOAUTH2, using the access token in this file, which is read for each connection
    #[arg(long, value_name = "FILE", conflicts_with_all = ["master", "password_file"])]
    token_file: Option<PathBuf>,
    /// Log in with XOAUTH2, using the access token that this shell command prints; it runs for each
    /// connection, with the login name in HOLDFAST_IMPORT_LOGIN
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["master", "password_file", "token_file"])]
    token_command: Option<String>,
    /// Trust the server certificate with this SHA-256 fingerprint, for example a self-signed one
    #[arg(long, value_name = "SHA256")]
    pub fingerprint: Option<Fingerprint>,
    /// Number of accounts to import at the same time
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=128))]
    parallel: u16,
    /// Delete up to this many messages per mailbox that are no longer on the server, even if they
    /// are more than a tenth of it
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    allow_deletions: u64,
    /// Accept messages that are much smaller than the server lists them
    #[arg(long)]
    ignore_sizes: bool,
    /// Longest total pause for one request while the server is throttling or unavailable
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = units::duration::seconds)]
    retry_for: Duration,
    /// Reconnect if the server sends nothing for this long
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = silence)]
    max_silence: Duration,
}

fn silence(text: &str) -> Result<Duration, String> {
    match units::duration::seconds(text).map_err(|error| error.to_string())? {
        limit if limit.is_zero() => Err("it must be longer than 0".to_owned()),
        limit => Ok(limit),
    }
}

/// An account, and the mailbox that gets its mail.
pub struct Account {
    /// Who reads there.
    pub login: Login,
    /// The mailbox.
    pub address: String,
}

fn refused(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot log in to the IMAP server.").why(why)
}

impl ServerArgs {
    /// The accounts to be read: one, or those of the list.
    pub fn read(&self, server: &Server, to: Option<&str>) -> Result<Vec<Account>> {
        let token = self.token_file.clone().map(Secret::TokenFile);
        let token = token.or(self.token_command.clone().map(Secret::TokenCommand));
        let entries = match &self.accounts {
            Some(list) => accounts::read(list, self.master.is_none() && token.is_none())?,
            None => {
                let address = to.unwrap_or_default().to_owned();
                let login = self.login.as_ref().or(server.login.as_ref()).unwrap_or(&address);
                vec![Entry { login: login.clone(), password: None, address }]
            }
        };
        let shared = match &self.master {
            Some(master) => Some(Secret::Password(self.password(master)?)),
            None => token,
        };
        let account = |entry: Entry| {
            let secret = match shared.clone().or(entry.password.map(Secret::Password)) {
                Some(secret) => secret,
                None => Secret::Password(self.password(&entry.login)?),
            };
            let login = Login { user: entry.login, master: self.master.clone(), secret };
            Ok(Account { login, address: entry.address })
        };
        entries.into_iter().map(account).collect()
    }

    fn password(&self, of: &str) -> Result<String> {
        let Some(file) = &self.password_file else {
            if !io::stdin().is_terminal() {
                return Err(refused("there is no terminal to prompt for the password")
                    .next("run the same command with --password-file FILE"));
            }
            return rpassword::prompt_password(format!("Password for {of}: ")).map_err(refused);
        };
        let text = mail_import::files::read_list(file)
            .map_err(|error| refused(format!("{}: {error}", files::secret_file_name(file))))?;
        match text.lines().next() {
            Some(line) if !line.is_empty() => Ok(line.to_owned()),
            _ => Err(refused(format!("the first line of {} is empty", file.display()))),
        }
    }
}

/// The server that the command line names as its source, if it names one.
pub fn source(args: &ImportArgs) -> Result<Option<Server>> {
    let word = |path: &PathBuf| path.to_string_lossy().into_owned();
    let Some(server) = args.paths.iter().map(word).find(|word| Server::is_meant(word)) else {
        if args.server.accounts.is_some() {
            let what = "--accounts requires an IMAP server as the source.";
            return Err(Failure::new(Exit::Usage, what)
                .next("dagctl mail import imaps://SERVER --accounts FILE"));
        }
        return Ok(None);
    };
    let refused = |why: String| Failure::new(Exit::Usage, "Cannot import.").why(why);
    if args.paths.len() > 1 || args.users {
        let why =
            "an import from a server cannot be combined with other paths; use a separate command";
        return Err(refused(why.to_owned())
            .next("dagctl mail import imaps://SERVER --to ADDRESS    (or --accounts FILE)"));
    }
    server.parse().map(Some).map_err(refused)
}

/// Imports the accounts of a server.
pub async fn run(args: &ImportArgs, server: &Server, admin: &Admin, form: Form) -> Result {
    let accounts = args.server.read(server, args.to.as_deref())?;
    let client = connect(&admin.at_least(PATIENCE)).await?;
    let style = "{bar:30} {pos}/{len} messages  {msg}  {elapsed}";
    let progress = Progress::new(style, 0, form).in_parts(accounts.len(), "accounts");
    let migration = Migration { args, server, admin, client: &client, progress: &progress };
    let addresses = accounts.iter().map(|it| (it.login.user.clone(), it.address.clone())).collect();
    if let (Some(address), [account]) = (&args.to, accounts.as_slice()) {
        let report = migration.one(account).await;
        progress.end();
        let mut report = report?;
        whole::complete(vec![(address, &mut report)], &addresses, (args, admin, &client)).await?;
        return outcome::of_one(address, &report, args.mode(), form);
    }
    let all = migration.all(&accounts).await;
    progress.end();
    let mut all = all?;
    let reports = all.iter_mut().map(OfUser::parts).collect();
    whole::complete(reports, &addresses, (args, admin, &client)).await?;
    outcome::of_many(&all, &Report::default(), args.mode(), form)
}

/// What the accounts of one command have in common.
struct Migration<'a> {
    args: &'a ImportArgs,
    server: &'a Server,
    admin: &'a Admin,
    client: &'a Client,
    progress: &'a Progress,
}

impl Migration<'_> {
    /// Imports different mailboxes in parallel, and the accounts of one mailbox in turn. The
    /// results have the order of the list.
    async fn all(&self, accounts: &[Account]) -> Result<Vec<OfUser>> {
        let aliases = &Aliases::find(self.client, accounts.iter().map(|it| &it.address)).await?;
        let mut mailboxes: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (line, account) in accounts.iter().enumerate() {
            mailboxes.entry(aliases.mailbox(&account.address)).or_default().push(line);
        }
        let mut groups: Vec<Vec<usize>> = mailboxes.into_values().collect();
        groups.sort();
        let in_turn = |lines: Vec<usize>| async move {
            let mut results = Vec::new();
            for line in lines {
                let address = &accounts[line].address;
                let result = match aliases.check(address, self.args.merge) {
                    Ok(()) => self.one(&accounts[line]).await,
                    Err(failure) => Err(failure),
                };
                let user = match result {
                    Err(failure) if failure.gave_up => return Err(failure),
                    result => OfUser::new(address.clone(), result),
                };
                let is_complete = user.check(self.args.mode()).is_ok();
                let how = if is_complete { "done" } else { "incomplete" };
                self.progress.finish_part();
                self.progress.say(&format!("{address}: {how} ({})", self.progress.count()));
                results.push((line, user));
            }
            Ok(results)
        };
        let parallel = usize::from(self.args.server.parallel);
        let results = futures::stream::iter(groups).map(in_turn).buffer_unordered(parallel);
        let mut results: Vec<(usize, OfUser)> = results.try_concat().await?;
        results.sort_by_key(|(line, _)| *line);
        Ok(results.into_iter().map(|(_, user)| user).collect())
    }

    async fn one(&self, account: &Account) -> Result<Report> {
        let Self { args, server, admin, client, progress } = *self;
        let Account { login, address } = account;
        let pauses = RefCell::new(BTreeSet::new());
        let on_pause = |error: &Error, pause: Duration| {
            let pause = span(pause.as_millis() as u64);
            progress.say(&format!("{address}: pausing for {pause}: {error}"));
            pauses.borrow_mut().insert(error.to_string());
        };
        let access = Access {
            server,
            known: args.server.fingerprint,
            login,
            silence: args.server.max_silence,
            patience: args.server.retry_for,
            on_pause: &on_pause,
        };
        // Nothing is made for an account that cannot be read.
        let source = mail_import::imap::Account::open(access).await;
        let mut source = source.map_err(|error| cannot_read(login, &error))?;
        let sync = Sync {
            client,
            address,
            mailbox: mailbox(args, address, admin, client).await?,
            source: format!("{} at {server}", login.user),
            records: &args.records(admin),
            together: args.in_flight,
            again: args.again,
            mode: args.mode(),
            exclusions: &args.exclusions(),
            allowed_deletions: args.server.allow_deletions,
            ignores_sizes: args.server.ignore_sizes,
            whole_user: args.whole.ports(server.tls),
            progress: &|event| match event {
                Event::Expected(messages) => progress.expect(messages),
                Event::Processed(messages) => {
                    progress.add(messages);
                    if let Some((done, known)) = progress.line_due(LINE_INTERVAL) {
                        progress.say(&format!("{done} of {known} messages found so far are done."));
                    }
                }
            },
        };
        let mut report = sync.run(&mut source).await?;
        source.close().await;
        report.pauses = pauses.take().into_iter().collect();
        Ok(report)
    }
}

fn cannot_read(login: &Login, error: &Error) -> Failure {
    let what = format!("Cannot read the mail of {}.", login.user);
    let failure = Failure::new(Exit::Failed, what).why(error);
    match (error, &login.secret) {
        (Error::Certificate { shown: Some(shown), .. }, _) => failure
            .why(format!(
                "if this is the server's own certificate, trust it with --fingerprint {shown}; to \
                 check it, run `openssl x509 -noout -fingerprint -sha256 -in FILE` on the server"
            ))
            .next(format!("run the same command with --fingerprint {shown}")),
        (error, _) if error.is_passing() => failure.next(RUN_AGAIN),
        (Error::Login { .. }, Secret::Password(_)) => {
            failure.next("run the same command with the correct password, or with --login NAME")
        }
        (Error::Login { .. } | Error::Token(_), _) => failure
            .next("run the same command with an access token that is valid for IMAP and this user"),
        _ => failure,
    }
}
