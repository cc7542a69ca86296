//! Private pages in the public directory. Only the random name of such a page connects it with a customer.
//!
//! The list is in the console's own directory. The functions that use it wait for the disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use askama::Template;
use dag_admin::customer::Domain;
use dag_admin::evidence;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{Census, Conditions, Wording, file};
use crate::console::Console;
use crate::lock;
use crate::status_page::{Shell, shell};
use crate::watch::now_ms;
use crate::web::Markup;

/// Every page is written and exported once a minute.
pub(super) const LINKS_MAX: usize = 1_000;
const FILE: &str = "links.json";
const SUBDIRECTORY: &str = "links";
const TOKEN_BYTES: usize = 16;
const LOCATE_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub token: Token,
    /// The address or domain.
    pub customer: String,
    /// None for a domain.
    pub mailbox: Option<Place>,
    pub issued_by: String,
    pub issued_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub id: String,
    pub database: u64,
}

/// 128 random bits in hexadecimal, which also suits a host that ignores case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Token(String);

impl Token {
    pub(super) fn random() -> Self {
        let mut bits = [0; TOKEN_BYTES];
        SystemRandom::new().fill(&mut bits).expect("the kernel has random numbers");
        Self(dag_admin::words::hex(&bits))
    }

    /// Its page, from the top of the public directory.
    pub(super) fn path(&self) -> String {
        format!("{SUBDIRECTORY}/{}.html", self.0)
    }
}

/// Accepts the whole link too.
impl TryFrom<String> for Token {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let name = text.rsplit('/').next().unwrap_or_default();
        let mut words = name.split(|letter: char| !letter.is_ascii_hexdigit());
        let token = words.find(|word| word.len() == 2 * TOKEN_BYTES);
        token
            .map(|it| Self(it.to_ascii_lowercase()))
            .ok_or("This is not a link of the status page.")
    }
}

#[derive(Template)]
#[template(path = "customers/link.html")]
struct Page {
    shell: Shell,
    wording: Markup,
}

/// Oldest first.
pub(super) fn load(console: &Console) -> anyhow::Result<Vec<Link>> {
    let directory = console.settings.directory.as_deref().context("there is no directory")?;
    let Some(bytes) = file::read(directory, FILE)? else { return Ok(Vec::new()) };
    serde_json::from_slice(&bytes).with_context(|| {
        let path = directory.join(FILE);
        format!("{} is corrupt; restore it, or delete it to revoke all links", path.display())
    })
}

/// Changes the list. The pages of new and changed links are written, and those of removed ones deleted. After a
/// failure, the list is as it was.
pub(super) fn change<T>(
    console: &Console,
    edit: impl FnOnce(&mut Vec<Link>) -> T,
) -> anyhow::Result<T> {
    let _held = lock(&console.links);
    let before = load(console)?;
    let mut links = before.clone();
    let outcome = edit(&mut links);
    let commit = || {
        publish(console, &links, |link| !before.contains(link))?;
        if links == before {
            return Ok(());
        }
        let directory = console.settings.directory.as_deref().context("there is no directory")?;
        file::replace(directory, FILE, file::PRIVATE, &serde_json::to_vec(&links)?)
    };
    // If the pages cannot be put back now, the next periodic write does that.
    commit().inspect_err(|_| drop(publish(console, &before, |link| !links.contains(link))))?;
    Ok(outcome)
}

/// Brings all pages up to date.
pub(super) fn write_pages(console: &Console) -> anyhow::Result<()> {
    let _held = lock(&console.links);
    publish(console, &load(console)?, |_| true)
}

fn publish(
    console: &Console,
    links: &[Link],
    is_due: impl Fn(&Link) -> bool,
) -> anyhow::Result<()> {
    let public = console.status_page.directory().context("there is no status page")?;
    let paths: Vec<String> = links.iter().map(|link| link.token.path()).collect();
    for name in public.list(SUBDIRECTORY)? {
        let path = format!("{SUBDIRECTORY}/{name}");
        if !paths.contains(&path) {
            public.remove(&path).context("cannot delete the page of a revoked link")?;
            console.status_page.export_soon();
        }
    }
    let due: Vec<&Link> = links.iter().filter(|link| is_due(link)).collect();
    if due.is_empty() {
        return Ok(());
    }
    let now_ms = now_ms();
    let conditions = Conditions::of(console, now_ms);
    // Without a census, a page is about the whole service and says so.
    let census = Census::load(super::directory(console)?).unwrap_or_default();
    for link in due {
        let databases = match &link.mailbox {
            Some(place) => vec![place.database],
            None => Domain::parse(&link.customer)
                .zip(census.as_ref())
                .map_or(Vec::new(), |(domain, census)| census.databases(&domain)),
        };
        let whose = link.mailbox.is_none().then_some("of your domain");
        let wording = Wording::new(Some(&conditions), census.as_ref(), &databases, whose, now_ms);
        let wording = Markup::of(&wording)?;
        let page = Page { shell: shell(&console.status_page, "Your account", "../"), wording };
        // The cause would name the file, and with it the secret.
        let written = public.write(&link.token.path(), page.render()?.as_bytes());
        written.map_err(|error| {
            anyhow::anyhow!("cannot write the page of a link: {}", error.kind())
        })?;
    }
    console.status_page.export_soon();
    Ok(())
}

/// Asks the directory where the mailboxes of the links are now.
pub(super) async fn follow_moves(console: &Arc<Console>) -> anyhow::Result<()> {
    let reader = console.clone();
    let links = spawn_blocking(move || load(&reader)).await??;
    let mut homes = BTreeMap::new();
    for place in links.iter().filter_map(|link| link.mailbox.as_ref()) {
        let found = |entry: dag_api::admin::v1::MailboxEntry| {
            homes.insert(entry.mailbox_id, entry.database_id);
        };
        evidence::entries(&console.admin(LOCATE_WITHIN), &place.id, &[], found).await?;
    }
    let relocate = move |links: &mut Vec<Link>| {
        for place in links.iter_mut().filter_map(|link| link.mailbox.as_mut()) {
            place.database = homes.get(&place.id).copied().unwrap_or(place.database);
        }
    };
    let writer = console.clone();
    spawn_blocking(move || change(&writer, relocate)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_in_its_link_and_is_never_a_path() {
        let token = Token::random();
        assert_ne!(token, Token::random());
        let link = format!(" <https://status.example.org/{}?x>\r\n", token.path().to_uppercase());
        assert_eq!(Token::try_from(link), Ok(token));
        for text in ["", "../index", "abc", &"0".repeat(33)] {
            assert!(Token::try_from(text.to_owned()).is_err(), "{text}");
        }
    }
}
