//! `dagctl domain key`: the DKIM keys of the hosted domains.

use std::path::{Path, PathBuf};

use dag_admin::connect::{cannot, connect};
use dag_admin::plan::Plan;
use dag_client::v1::{ChangeDkimKeyRequest, DkimChange, DkimKey, ListDkimKeysRequest};
use serde::Serialize;
use serde_json::json;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::name;
use crate::output::Form;

/// The longest string in a TXT record (RFC 1035 3.3).
const TXT_STRING_BYTES: usize = 255;

/// What can be done with keys.
#[derive(Debug, clap::Subcommand)]
pub enum KeyCommand {
    /// Generate an RSA key of 2048 bits, and print its DNS record. It signs nothing yet
    Create(KeyArgs),
    /// Add an existing RSA key, and print its DNS record. It signs nothing yet
    Import {
        #[command(flatten)]
        key: KeyArgs,
        /// File with the private key in PEM, without a passphrase
        file: PathBuf,
    },
    /// Sign the domain's mail with this key. Publish its DNS record first
    Activate(KeyArgs),
    /// Delete a key. If it is the active one, the domain's mail is no longer signed
    Remove(KeyArgs),
    /// Print the DNS records of the keys
    List {
        /// Only the keys of this domain
        #[arg(value_parser = name)]
        domain: Option<String>,
    },
}

/// Which key changes.
#[derive(Debug, clap::Args)]
pub struct KeyArgs {
    /// Hosted domain, for example example.org
    #[arg(value_parser = name)]
    domain: String,
    /// Name of the key within the domain, for example 2027a
    #[arg(value_parser = name)]
    selector: String,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct KeyLine {
    domain: String,
    selector: String,
    active: bool,
    /// The name and the content of its TXT record.
    name: String,
    record: String,
}

impl KeyLine {
    fn of(DkimKey { domain, selector, record, active }: DkimKey) -> Self {
        Self { name: format!("{selector}._domainkey.{domain}"), domain, selector, active, record }
    }

    /// As a zone file has it.
    fn text(&self) -> String {
        let strings = self.record.as_bytes().chunks(TXT_STRING_BYTES);
        let strings = strings.map(|it| format!("\"{}\"", String::from_utf8_lossy(it)));
        let state = if self.active { "active" } else { "not active" };
        format!("{}. IN TXT {} ; {state}", self.name, Vec::from_iter(strings).join(" "))
    }
}

pub async fn run(command: KeyCommand, admin: &Admin, form: Form) -> Result {
    let (args, change, done, private_key) = match command {
        KeyCommand::Create(key) => (key, DkimChange::Add, "created", String::new()),
        KeyCommand::Import { key, file } => (key, DkimChange::Add, "imported", read_key(&file)?),
        KeyCommand::Activate(key) => (key, DkimChange::Activate, "activated", String::new()),
        KeyCommand::Remove(key) => (key, DkimChange::Remove, "removed", String::new()),
        KeyCommand::List { domain } => return list(domain.unwrap_or_default(), admin, form).await,
    };
    let KeyArgs { domain, selector, how } = args;
    let object = format!("The key {selector} of {domain}");
    let request = ChangeDkimKeyRequest {
        domain,
        selector,
        change: change.into(),
        private_key,
        dry_run: how.plan,
    };
    let client = connect(&admin.clone().because(how.reason)).await?;
    let response = client.change_dkim_key(request).await.map_err(cannot("change the DKIM key"));
    if how.plan {
        let plan =
            Plan::new(object, format!("be {done}")).judged(response.map(|it| !it.changed))?;
        return show_plan(&plan, form);
    }
    let response = response?;
    let key = response.key.map(KeyLine::of);
    let mut text = match response.changed {
        true => format!("{object} was {done}."),
        false => format!("{object}: no change needed."),
    };
    if let Some(key @ KeyLine { domain, selector, active: false, .. }) = &key {
        text += &format!(
            "\nPublish this record:\n\n{}\n\nNext: dagctl domain key activate {domain} {selector}",
            key.text()
        );
    }
    form.print(&json!({"changed": response.changed, "key": key}), |_| text.clone())
}

/// An empty text would make the node generate a key.
fn read_key(file: &Path) -> Result<String> {
    let what = format!("Cannot read the key in {}.", files::secret_file_name(file));
    match files::read_text(file) {
        Ok(text) if !text.is_empty() => Ok(text),
        Ok(_) => Err(Failure::new(Exit::Usage, what).why("the file is empty")),
        Err(error) => Err(Failure::new(Exit::Usage, what).why(error.to_string())),
    }
}

async fn list(domain: String, admin: &Admin, form: Form) -> Result {
    let client = connect(admin).await?;
    let mut request = ListDkimKeysRequest { domain, ..Default::default() };
    let mut lines = Vec::new();
    loop {
        let page = client.list_dkim_keys(request.clone()).await;
        let page = page.map_err(cannot("list the DKIM keys"))?;
        lines.extend(page.keys.into_iter().map(KeyLine::of));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    lines.sort_by(|left, right| left.domain.cmp(&right.domain));
    form.print(&lines, |lines| match lines.is_empty() {
        true => "There are no DKIM keys.".into(),
        false => Vec::from_iter(lines.iter().map(KeyLine::text)).join("\n"),
    })
}
