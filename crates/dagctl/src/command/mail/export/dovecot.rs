//! Exports a live mailbox as a home directory that Dovecot can serve as it is: `Maildir` and `sieve`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use backup_restore::reader::MailboxReader;
use dag_admin::connect::cannot;
use dag_admin::pop3::{self, ListedMessage};
use dag_client::v1::{Folder, Share};

use super::{Count, Exporter};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::export::{ExportForm, MAILDIR_KEYWORDS, index_of};
use crate::output::warn;

impl Exporter<'_> {
    pub(super) async fn export_home(&self, home: &Path) -> Result<Count> {
        let MailboxReader::Live { client, address } = self.source else {
            return Err(Failure::new(Exit::Usage, "--form dovecot needs a live mailbox.")
                .next("restore the mailbox first, or use --form maildir"));
        };
        let manifest = self.source.manifest().await?;
        let listed = dag_admin::rights::with_shares(client, address.into()).await;
        let folders = listed.map_err(cannot(format!("read mailbox {address}")))?.folders;
        let maildir = home.join("Maildir");
        let mut all = Count::default();
        let mut modseqs = String::new();
        let mut subscribed = manifest.subscribed_names;
        for folder in &folders {
            // As Dovecot's plugin listescape writes a dot.
            let levels = folder.path.split('/').map(|it| mail_mime::utf7(it).replace('.', "\\2e"));
            let name = Vec::from_iter(levels).join(".");
            let into =
                if name == "INBOX" { maildir.clone() } else { maildir.join(format!(".{name}")) };
            if folder.path.contains('.') {
                let path = dag_admin::text::line(&folder.path);
                warn(&format!("warning: the folder {path} needs Dovecot's plugin listescape"));
            }
            let count = self.export(folder, &into, ExportForm::Maildir).await?;
            all += count;
            let keywords = fs::read_to_string(into.join("dovecot-keywords")).unwrap_or_default();
            if keywords.lines().count() == MAILDIR_KEYWORDS {
                let path = dag_admin::text::line(&folder.path);
                warn(&format!("warning: {path} keeps only its first {MAILDIR_KEYWORDS} keywords"));
            }
            // Dovecot would take it for a folder.
            fs::remove_file(index_of(&into))?;
            let listed = match name == "INBOX" {
                true => pop3::list(client, address, folder)
                    .await
                    .map_err(cannot(format!("read mailbox {address}")))?,
                false => BTreeMap::new(),
            };
            write_uid_list(&into, folder, &listed)?;
            let (rights, others): (Vec<_>, Vec<_>) =
                folder.shares.iter().partition(|it| !it.grantee.contains("id:"));
            if !rights.is_empty() {
                fs::write(into.join("dovecot-acl"), access_list(&rights))?;
            }
            let lost =
                |it: &Share| format!("folder {}: Dovecot has no user {}", folder.path, it.grantee);
            self.problems.borrow_mut().extend(others.into_iter().map(lost));
            subscribed.extend(folder.subscribed.then(|| folder.path.clone()));
            let _ = writeln!(modseqs, "{}\t{}", folder.highest_modseq + 1, folder.path);
        }
        let lines = subscribed.iter().map(|path| mail_mime::utf7(path).replace('/', "\t") + "\n");
        fs::write(maildir.join("subscriptions"), format!("V\t2\n\n{}", String::from_iter(lines)))?;
        fs::write(home.join("modseqs"), modseqs)?;
        fs::create_dir(home.join("sieve"))?;
        for (name, text) in &manifest.scripts {
            fs::write(home.join(format!("sieve/{name}.sieve")), text)?;
        }
        if let Some(name) = manifest.active_script {
            std::os::unix::fs::symlink(format!("sieve/{name}.sieve"), home.join(".dovecot.sieve"))?;
        }
        Ok(all)
    }
}

/// The name of each file starts with its UID.
fn write_uid_list(
    maildir: &Path,
    folder: &Folder,
    listed: &BTreeMap<u32, ListedMessage>,
) -> Result {
    let mut entries = Vec::new();
    for file in fs::read_dir(maildir.join("cur"))? {
        let name = file?.file_name().to_string_lossy().into_owned();
        let uid = name.split('.').next().and_then(|it| it.parse::<u32>().ok());
        entries.extend(uid.zip(name.split(':').next().map(str::to_owned)));
    }
    entries.sort();
    let next = entries.last().map_or(1, |(uid, _)| uid + 1).max(folder.uid_next);
    let line = |(uid, name): &(u32, String)| match listed.get(uid).and_then(|it| it.id.as_ref()) {
        Some(id) => format!("{uid} P{id} :{name}\n"),
        None => format!("{uid} :{name}\n"),
    };
    let lines = String::from_iter(entries.iter().map(line));
    Ok(fs::write(
        maildir.join("dovecot-uidlist"),
        format!("3 V{} N{next}\n{lines}", folder.uid_validity),
    )?)
}

/// In Dovecot, a narrower entry replaces a wider one. So each also gets what `anyone` has, which adds up here.
fn access_list(shares: &[&Share]) -> String {
    let common = shares.iter().find(|it| it.grantee == "anyone").map_or("", |it| &it.rights);
    let line = |Share { grantee, rights }: &&Share| {
        let (sign, name) = grantee.strip_prefix('-').map_or(("", &**grantee), |it| ("-", it));
        let name = match name.strip_prefix('$') {
            Some(group) => format!("group={group}"),
            None if name == "anyone" => name.into(),
            None => format!("user={name}"),
        };
        let more = common.chars().filter(|it| sign.is_empty() && !rights.contains(*it));
        format!("{sign}{name} {rights}{}\n", String::from_iter(more))
    };
    shares.iter().map(line).collect()
}
