//! `dagctl mail import imaps://SERVER`: one account or a list of accounts.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use mail_imap::{Fingerprint, Login, Server};

use super::outcome::{self, OfUser};
use super::{ImportArgs, PATIENCE, mailbox};
use crate::admin::Admin;
use crate::command::mail::accounts::{self, Entry};
use crate::connect::connect;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::import::Report;
use crate::mail::sync::Sync;
use crate::output::Form;

/// How mail is read from a server.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for imaps://SERVER")]
pub struct ServerArgs {
    /// File that lists one account per line as LOGIN,PASSWORD[,ADDRESS], or as LOGIN[,ADDRESS] with
    /// --master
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
    /// Trust the server certificate with this SHA-256 fingerprint, for example a self-signed one
    #[arg(long, value_name = "SHA256")]
    pub fingerprint: Option<Fingerprint>,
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
        if let Some(list) = &self.accounts {
            let entries = accounts::read(list, self.master.is_none())?;
            let shared = self.master.as_ref().map(|master| self.password(master)).transpose()?;
            let account = |entry: Entry| {
                let password = entry.password.or(shared.clone()).unwrap_or_default();
                let login = Login { user: entry.login, master: self.master.clone(), password };
                Account { login, address: entry.address }
            };
            return Ok(entries.into_iter().map(account).collect());
        }
        let address = to.unwrap_or_default().to_owned();
        let user = self.login.clone().or_else(|| server.login.clone());
        let user = user.unwrap_or_else(|| address.clone());
        let password = self.password(self.master.as_ref().unwrap_or(&user))?;
        let login = Login { user, master: self.master.clone(), password };
        Ok(vec![Account { login, address }])
    }

    fn password(&self, of: &str) -> Result<String> {
        let Some(file) = &self.password_file else {
            if !io::stdin().is_terminal() {
                return Err(refused("there is no terminal to prompt for the password")
                    .next("run the same command with --password-file FILE"));
            }
            return rpassword::prompt_password(format!("Password for {of}: ")).map_err(refused);
        };
        let text = mail_files::read_list(file)
            .map_err(|error| refused(format!("{}: {error}", file.display())))?;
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
    let one = async |account: &Account| {
        let mut sync = Sync {
            client: &client,
            address: &account.address,
            mailbox: None,
            server,
            known: args.server.fingerprint,
            login: &account.login,
            records: &args.records(admin),
            together: args.in_flight,
            again: args.again,
            plan: args.plan || args.verify,
        };
        // Nothing is made for an account that cannot be read.
        sync.check().await?;
        sync.mailbox = mailbox(args, &account.address, admin, &client).await?;
        sync.run(form.is_lively()).await
    };
    if let (Some(address), [account]) = (&args.to, accounts.as_slice()) {
        return outcome::of_one(address, &one(account).await?, args.mode(), form);
    }
    let mut all = Vec::new();
    for account in &accounts {
        all.push(OfUser::new(account.address.clone(), one(account).await));
    }
    outcome::of_many(&all, &Report::default(), args.mode(), form)
}
