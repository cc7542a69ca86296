//! `dagctl mail import --whole-user`: what users have besides their mail.

use std::collections::BTreeMap;

use dag_admin::connect::cannot;
use dag_client::Client;
use mail_import::belongings::{Heir, rights};
use mail_import::imap::Ports;
use mail_import::import::report::{Mode, Report};
use mail_mime::uidl::UidlFormat;

use super::ImportArgs;
use crate::admin::Admin;
use crate::failure::Result;
use crate::output::warn;

/// How whole users are imported.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for whole users")]
pub struct WholeArgs {
    /// Also import and verify folder rights, quotas, Sieve scripts, all subscriptions and POP3
    /// IDs. The command fails if any of these stays behind
    #[arg(long)]
    pub whole_user: bool,
    /// The server's port for ManageSieve, or 0 if it has none [default: 4190]
    #[arg(long, value_name = "PORT", requires = "whole_user")]
    sieve_port: Option<u16>,
    /// The server's port for POP3, or 0 if it has none [default: 995, or 110 for imap://]
    #[arg(long, value_name = "PORT", requires = "whole_user")]
    pop3_port: Option<u16>,
    /// The gateways' pop3.uidl_format [default: %08Xu%08Xv]
    #[arg(long, value_name = "FORMAT", requires = "whole_user")]
    uidl_format: Option<UidlFormat>,
}

impl WholeArgs {
    /// None without --whole-user.
    pub fn ports(&self, has_tls: bool) -> Option<Ports> {
        let pop3 = self.pop3_port.unwrap_or(if has_tls { 995 } else { 110 });
        self.whole_user.then_some(Ports { sieve: self.sieve_port.unwrap_or(4190), pop3 })
    }
}

/// Comes after the mail of all users, so that every grantee has a mailbox. `addresses` are those of the logins.
pub async fn complete(
    mut reports: Vec<(&str, &mut Report)>,
    addresses: &BTreeMap<String, String>,
    (args, admin, client): (&ImportArgs, &Admin, &Client),
) -> Result {
    let (records, uidl_format) =
        (&args.records(admin), &args.whole.uidl_format.clone().unwrap_or_default());
    for (address, report) in &mut reports {
        if let Some(belongings) = report.belongings.take().filter(|_| args.whole.whole_user) {
            let heir = Heir { client, address, records, mode: args.mode(), addresses, uidl_format };
            let taken = heir.take(belongings, report).await;
            taken.map_err(cannot(format!("import the rights and scripts of {address}")))?;
        }
    }
    let groups = rights::together(reports.iter().map(|(address, it)| (*address, &it.shared_with)));
    for group in groups.into_iter().filter(|_| args.mode() == Mode::Plan) {
        let users = dag_admin::text::line(&Vec::from_iter(group).join(", "));
        warn(&format!("These users share folders, so move them together: {users}"));
    }
    Ok(())
}
