//! Issuing, listing and revoking links: the console's page, and the same for `dagctl link`.

use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use dag_admin::console::CustomerLink;
use dag_admin::customer::Customer;
use dag_admin::evidence;
use dag_admin::trace::Search;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::Census;
use super::links::{self, LINKS_MAX, Link, Place, Token};
use crate::console::{Console, Visit};
use crate::layout::Frame;
use crate::watch::now_ms;
use crate::web::{Outcome, Refusal, Reply, printable};

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Fields {
    customer: String,
    link: String,
    /// Changes nothing. A link that would be new has no address.
    plan: bool,
}

#[derive(Template)]
#[template(path = "customers/links.html")]
struct Page {
    frame: Frame,
    /// Newest first.
    rows: Vec<CustomerLink>,
}

pub async fn page(visit: Visit) -> Outcome {
    Reply::html(&Page { frame: Frame::new(&visit, "Links"), rows: rows(&visit).await? })
}

pub async fn issue_by_form(visit: Visit) -> Outcome {
    issue(&visit, visit.form()?).await.map(|_| Reply::redirect("/links"))
}

pub async fn revoke_by_form(visit: Visit) -> Outcome {
    revoke(&visit, visit.form()?).await.map(|_| Reply::redirect("/links"))
}

pub async fn list_for_programs(visit: Visit) -> Outcome {
    Ok(Reply::json(&rows(&visit).await?))
}

pub async fn issue_for_programs(visit: Visit) -> Outcome {
    Ok(Reply::json(&issue(&visit, visit.json("The request is not valid.")?).await?))
}

pub async fn revoke_for_programs(visit: Visit) -> Outcome {
    Ok(Reply::json(&revoke(&visit, visit.json("The request is not valid.")?).await?))
}

async fn rows(visit: &Visit) -> Result<Vec<CustomerLink>, Refusal> {
    let base = base(&visit.console)?;
    let links = on_disk(visit, links::load).await?;
    Ok(links.into_iter().rev().map(|link| row(base, link)).collect())
}

/// A customer has one link at a time, so a request that is repeated issues no second one.
async fn issue(visit: &Visit, fields: Fields) -> Result<CustomerLink, Refusal> {
    let base = base(&visit.console)?;
    let customer = Customer::parse(&fields.customer).map_err(Refusal::invalid)?;
    let link = Link {
        token: Token::random(),
        mailbox: locate(visit, &customer).await?,
        customer: customer.to_string(),
        issued_by: visit.person.name.to_string(),
        issued_ms: now_ms(),
    };
    let token = link.token.clone();
    let add = move |links: &mut Vec<Link>| {
        let mailbox = |link: &Link| link.mailbox.as_ref().map(|place| place.id.clone());
        let is_same = |it: &Link| it.customer == link.customer && mailbox(it) == mailbox(&link);
        if !links.iter().any(is_same) && links.len() < LINKS_MAX {
            links.push(link.clone());
        }
        links.iter().find(|it| is_same(it)).cloned()
    };
    let link = change(visit, fields.plan, add).await?.ok_or_else(|| {
        let what = format!("This console has {LINKS_MAX} links already.");
        Refusal::new(StatusCode::CONFLICT, "refused", what).next("Revoke those that nobody needs.")
    })?;
    let is_new = link.token == token;
    let mut row = row(base, link);
    if is_new && fields.plan {
        row.url.clear();
    } else if is_new {
        tracing::info!(person = %visit.person.name, kind = row.kind.as_str(), "issued a link");
    }
    Ok(row)
}

async fn revoke(visit: &Visit, fields: Fields) -> Result<CustomerLink, Refusal> {
    let base = base(&visit.console)?;
    let token = Token::try_from(fields.link).map_err(Refusal::invalid)?;
    let remove = move |links: &mut Vec<Link>| {
        links.iter().position(|link| link.token == token).map(|at| links.remove(at))
    };
    let link = change(visit, fields.plan, remove).await?.ok_or_else(|| {
        Refusal::not_found("This console has no such link.")
            .why("It was revoked already, or another console issued it.")
    })?;
    if !fields.plan {
        tracing::info!(person = %visit.person.name, "revoked a link");
    }
    Ok(row(base, link))
}

/// Makes sure that the customer exists. A domain that is in the census needs no node for that.
async fn locate(visit: &Visit, customer: &Customer) -> Result<Option<Place>, Refusal> {
    if let Customer::Domain(domain) = customer {
        let load =
            |console: &Console| Ok(Census::load(super::directory(console)?).unwrap_or_default());
        if on_disk(visit, load).await?.is_some_and(|census| !census.databases(domain).is_empty()) {
            return Ok(None);
        }
    }
    let snapshot = visit.console.watch.current();
    let Some(status) = snapshot.best().filter(|_| snapshot.is_live()) else {
        let what = format!("Cannot find the {} {customer}.", customer.kind());
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no-node-responds", what)
            .why(
                "No node responds, and the console itself knows only the domains that it last saw.",
            )
            .next("Check the spelling. Instead of a mailbox, enter its domain."));
    };
    match customer {
        Customer::Mailbox(address) => {
            let admin = visit.admin(TIMEOUT).because("link to the status page".into());
            let place = Search::new(&admin, status).locate(address).await?.value;
            Ok(Some(Place { id: place.mailbox_id, database: place.database_id }))
        }
        Customer::Domain(domain) => {
            let mut exists = false;
            let viewer = visit.console.admin(TIMEOUT);
            evidence::entries(&viewer, "", &domain.spellings(), |_| exists = true).await?;
            let what = format!("There is no mailbox at {domain}.");
            exists
                .then_some(None)
                .ok_or_else(|| Refusal::not_found(what).next("Check the spelling."))
        }
    }
}

/// The address of the status page.
fn base(console: &Console) -> Result<&str, Refusal> {
    console.settings.status_page.as_ref().map(|page| page.url.as_str()).ok_or_else(|| {
        Refusal::new(
            StatusCode::CONFLICT,
            "no-status-page",
            "This console publishes no status page.",
        )
        .next("Use the console service whose configuration has [status_page].")
    })
}

async fn change(
    visit: &Visit,
    is_plan: bool,
    edit: impl FnOnce(&mut Vec<Link>) -> Option<Link> + Send + 'static,
) -> Result<Option<Link>, Refusal> {
    if is_plan {
        return Ok(edit(&mut on_disk(visit, links::load).await?));
    }
    on_disk(visit, |console| Ok(links::change(console, edit))).await?.map_err(|error| {
        let what = "The links could not be stored. Nothing was changed.";
        Refusal::new(StatusCode::INSUFFICIENT_STORAGE, "link-not-stored", what)
            .why(format!("{error:#}"))
            .next("Check the free space and the permissions of the console's directories.")
    })
}

async fn on_disk<T: Send + 'static>(
    visit: &Visit,
    work: impl FnOnce(&Console) -> anyhow::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    let console = visit.console.clone();
    let result = spawn_blocking(move || work(&console)).await.map_err(Refusal::internal)?;
    result.map_err(|error| Refusal::internal(format!("{error:#}")))
}

fn row(base: &str, link: Link) -> CustomerLink {
    CustomerLink {
        url: format!("{base}{}", link.token.path()),
        kind: if link.mailbox.is_some() { "mailbox" } else { "domain" }.into(),
        customer: printable(link.customer),
        issued_by: printable(link.issued_by),
        issued: dag_admin::time::time(link.issued_ms).unwrap_or_default(),
    }
}
