//! `dagctl mailbox share`: shows and changes who can use a mailbox's folders.

use dag_admin::connect::{cannot, connect};
use dag_admin::plan::Plan;
use dag_client::v1::{CreateFolderRequest, Folder, ListFoldersResponse, SetFolderRightsRequest};
use dag_client::{Client, MailboxName};
use dag_types::MailboxId;
use serde::Serialize;
use serde_json::json;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::name;
use crate::output::{Form, table, warn};

/// Whose folders are shared, and with whom.
#[derive(Debug, clap::Args)]
pub struct ShareArgs {
    /// Address of the mailbox
    #[arg(value_parser = name)]
    address: String,
    /// An address, a group such as '$staff', or anyone, which means all users of the mailbox's domain
    #[arg(long, value_name = "WHO", requires = "rights", allow_hyphen_values = true)]
    with: Option<String>,
    /// read, write, full or none, or letters of RFC 4314 such as lrs. They replace the present rights
    #[arg(long, requires = "with", value_parser = rights)]
    rights: Option<String>,
    /// Only this folder and its subfolders, with / between levels [default: all folders]
    #[arg(long, value_name = "PATH", requires = "with")]
    folder: Option<String>,
    /// Create that folder first if it is missing. Its parent must exist
    #[arg(long, requires = "folder")]
    create: bool,
    /// Allow a user of another domain, a group such as '$staff@example.com', or all of @example.com
    #[arg(long, requires = "with")]
    across_domains: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Serialize)]
struct ShareLine {
    owner: String,
    folder: String,
    grantee: String,
    rights: String,
}

fn rights(text: &str) -> std::result::Result<String, &'static str> {
    let letters = match text.trim().to_lowercase().as_str() {
        "none" => return Ok(String::new()),
        "read" => "lr".to_owned(),
        "write" => "lrswite".into(),
        "full" | "all" => "lrswipkxtea".into(),
        letters => letters.into(),
    };
    // With a repeated letter, it was meant as a word.
    let is_word = letters.chars().any(|it| letters.matches(it).count() > 1);
    let bits = mailbox::rights::parse(&letters).ok().filter(|it| *it != 0 && !is_word);
    bits.map(mailbox::rights::letters)
        .ok_or("use read, write, full, none, or letters of lrswipkxtea")
}

/// Executes the command.
pub async fn run(args: ShareArgs, admin: &Admin, form: Form) -> Result {
    let ShareArgs { address, with, rights, folder, create, across_domains, how } = args;
    let client = connect(&admin.clone().because(how.reason)).await?;
    let own = list(&client, address.as_str().into()).await?;
    let Some((grantee, rights)) = with.zip(rights) else {
        return show(&client, &address, own, form).await;
    };
    if !rights.is_empty() && !rights.contains('l') && !grantee.starts_with('-') {
        let what = format!("The rights {rights} lack l, without which a folder cannot be used.");
        return Err(Failure::new(Exit::Usage, what).next("use --rights read, write or full"));
    }
    let top = folder.map(|it| mail_mime::naming::with_inbox(it.trim_matches('/').into()));
    let is_below = |it: &&Folder| {
        top.as_ref().is_none_or(|top| it.path == *top || it.path.starts_with(&format!("{top}/")))
    };
    let mut chosen = Vec::from_iter(own.folders.iter().filter(is_below).cloned());
    let failed = || cannot(format!("change the rights of {grantee} in {address}"));
    let set = async |folder: &Folder, dry_run| {
        let request = dag_admin::rights::share(&folder.folder_id, &grantee, &rights);
        let request = SetFolderRightsRequest { across_domains, dry_run, ..request };
        client.set_folder_rights(address.as_str(), request).await.map_err(failed())
    };
    set(chosen.first().unwrap_or(&own.folders[0]), true).await?;
    if let Some(path) = top.filter(|_| chosen.is_empty()) {
        let (above, name) = path.rsplit_once('/').unwrap_or(("", &path));
        let parent = own.folders.iter().find(|it| it.path == above).map(|it| it.folder_id.clone());
        if !create || (parent.is_none() && !above.is_empty()) {
            let missing = if create { above } else { &path };
            return Err(Failure::new(Exit::Refused, format!("{address} has no folder {missing}."))
                .why("names are case-sensitive; --create adds one level"));
        }
        let (parent_id, display_name) = (parent.unwrap_or_default(), name.into());
        let request = CreateFolderRequest { parent_id, display_name, ..Default::default() };
        let made = match how.plan {
            true => None,
            false => client.make_folder(address.as_str(), request).await.map_err(failed())?.folder,
        };
        chosen.push(Folder { path, ..made.unwrap_or_default() });
    }
    let what = if rights.is_empty() { "no rights".into() } else { format!("the rights {rights}") };
    let what = format!(
        "{what} in {} of {address}",
        units::show::counted(chosen.len() as u64, "folder", "folders")
    );
    if how.plan {
        return show_plan(&Plan::new(&grantee, format!("have {what}")), form);
    }
    for folder in &chosen {
        set(folder, false).await?;
    }
    let folders = Vec::from_iter(chosen.iter().map(|it| &it.path));
    let done = json!({"owner": address, "grantee": grantee, "rights": rights, "folders": folders});
    form.print(&done, |_| format!("{grantee} has {what}."))
}

/// All folders with their shares, and the mailbox's sharers.
async fn list(client: &Client, name: MailboxName) -> Result<ListFoldersResponse> {
    let all = dag_admin::rights::with_shares(client, name.clone()).await;
    all.map_err(cannot(format!("read the folders of {name}")))
}

/// What this mailbox shares, and what its user can use in others.
async fn show(client: &Client, address: &str, own: ListFoldersResponse, form: Form) -> Result {
    let line = |owner: &str, folder: &Folder, grantee: &str, rights: &str| ShareLine {
        owner: owner.into(),
        folder: folder.path.clone(),
        grantee: grantee.into(),
        rights: rights.into(),
    };
    let (mut lines, mut unread) = (Vec::new(), Ok(()));
    for folder in &own.folders {
        lines.extend(folder.shares.iter().map(|it| line(address, folder, &it.grantee, &it.rights)));
    }
    let reader = client.acting_as(own.actor);
    for sharer in &own.sharers {
        let id = sharer.mailbox_id.parse().unwrap_or(MailboxId::NIL);
        match list(&reader, id.into()).await {
            Ok(theirs) => lines.extend(
                theirs
                    .folders
                    .iter()
                    .map(|it| line(&sharer.address, it, address, &it.actor_rights)),
            ),
            Err(failure) => unread = Err(failure),
        }
    }
    form.print(&lines, |lines| match lines.is_empty() && unread.is_ok() {
        true => format!("{address} shares no folder, and none is shared with it."),
        false => {
            let row = |it: &ShareLine| {
                [&it.owner, &it.folder, &it.grantee, &it.rights].map(String::clone)
            };
            table(["OWNER", "FOLDER", "SHARED WITH", "RIGHTS"], lines.iter().map(row))
        }
    })?;
    if own.more_sharers {
        warn("warning: more mailboxes share folders with this one than can be listed");
    }
    unread
}
