//! `dagctl link`: private pages that tell one customer whether they are affected. It speaks only to a console.

use dag_admin::console::CustomerLink;
use dag_admin::deadline::Deadline;
use serde_json::json;

use super::console::call::{Caller, ConsoleAt};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};
use crate::target::TargetArgs;

/// Which console is asked, and for what.
#[derive(Debug, clap::Args)]
pub struct LinkArgs {
    #[command(flatten)]
    at: ConsoleAt,
    #[command(subcommand)]
    command: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the links that this console has issued, newest first
    List,
    /// Issue a link for a mailbox or domain, or print the one that it has
    Issue {
        /// Address of a mailbox, or a domain
        customer: String,
        #[command(flatten)]
        plan: Plan,
    },
    /// Revoke a link and delete its page
    Revoke {
        /// The link, as `dagctl link list` shows it
        link: String,
        #[command(flatten)]
        plan: Plan,
    },
}

#[derive(Debug, clap::Args)]
struct Plan {
    /// Check the request without changing anything. Exits with 10 if it would be accepted
    #[arg(long)]
    plan: bool,
}

impl Plan {
    fn finish(&self, link: &CustomerLink, form: Form, done: String) -> Result {
        if !self.plan {
            return form.print(link, |_| done);
        }
        form.print(link, |link| {
            format!("The request for the {} {} would be accepted.", link.kind, link.customer)
        })?;
        Err(Failure::new(Exit::WouldChange, "This was only a plan. Nothing was changed."))
    }
}

pub async fn run(args: LinkArgs, target: &TargetArgs, deadline: &Deadline, form: Form) -> Result {
    let console = Caller::new(&args.at, target, deadline)?;
    match args.command {
        Action::List => {
            let links: Vec<CustomerLink> =
                console.get("Cannot list the links.", "/api/links").await?;
            form.print(&links, |links| {
                let row = |it: &CustomerLink| {
                    [&it.customer, &it.issued, &it.issued_by, &it.url].map(String::clone)
                };
                table(["CUSTOMER", "ISSUED", "BY", "LINK"], links.iter().map(row))
            })
        }
        Action::Issue { customer, plan } => {
            let request = json!({"customer": customer, "plan": plan.plan});
            let link: CustomerLink =
                console.post("Cannot issue the link.", "/api/links", &request).await?;
            plan.finish(&link, form, link.url.clone())
        }
        Action::Revoke { link, plan } => {
            let request = json!({"link": link, "plan": plan.plan});
            let link: CustomerLink =
                console.post("Cannot revoke the link.", "/api/links/revoke", &request).await?;
            plan.finish(&link, form, format!("Revoked the link of {}.", link.customer))
        }
    }
}
