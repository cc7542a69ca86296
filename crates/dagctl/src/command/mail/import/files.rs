//! `dagctl mail import PATH`: files into one mailbox, or a server's tree into those of its users.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use dag_admin::connect::connect;
use dag_admin::manifest::MANIFEST_FILE;
use dag_client::Client;
use mail_import::aliases::Aliases;
use mail_import::files::{Kind, Scope, User, Users, find_users};
use mail_import::import::exclusions::Exclusions;
use mail_import::import::{Event, Import, Report, Requested, report_of};

use super::outcome::{self, OfUser};
use super::{ImportArgs, PATIENCE, mailbox, map, whole};
use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::progress::{BYTES, Progress};

/// Maildirs that are named when there are too many for one mailbox.
const SHOWN_MAX: usize = 5;

/// How mail is read from files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for files")]
pub struct FileArgs {
    /// Format of the source files
    #[arg(long, value_enum, default_value_t)]
    format: SourceForm,
    /// With --users, assign a path to a mailbox as PATH=ADDRESS, or a directory of users to a domain
    /// as PATH=@DOMAIN, or read such pairs from a CSV file (can be repeated)
    #[arg(long, value_name = "PATH=ADDRESS", conflicts_with_all = ["to", "accounts"])]
    map: Vec<String>,
    /// Leave out files and directories with this name or end of a path; `*` matches any text (can be
    /// repeated)
    #[arg(long, value_name = "PATTERN", conflicts_with = "accounts")]
    exclude_path: Vec<String>,
    /// Add the addresses in an export's manifest, if they are free and in a domain of the mailbox
    #[arg(long, conflicts_with = "accounts")]
    with_aliases: bool,
    /// Apply the quotas and limits in an export's manifest, and its retention period if that is longer
    #[arg(long, conflicts_with = "accounts")]
    with_quotas: bool,
    /// Put the mailbox on litigation hold if an export's manifest has one
    #[arg(long, conflicts_with = "accounts")]
    with_hold: bool,
    /// Add the Sieve scripts in an export's manifest, and activate its active one
    #[arg(long, conflicts_with = "accounts")]
    with_scripts: bool,
    /// Grant the folder rights and the owner in an export's manifest, except to `anyone`
    #[arg(long, conflicts_with = "accounts")]
    with_rights: bool,
    /// With --with-rights, also grant rights to `anyone`
    #[arg(long, requires = "with_rights")]
    with_public_rights: bool,
}

/// What a path is to be taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum SourceForm {
    /// Detect the format from file names and content
    #[default]
    Auto,
    /// Many messages in one file
    Mbox,
    /// A directory that contains `cur` and `new`
    Maildir,
    /// One message per file
    Eml,
}

impl From<SourceForm> for Kind {
    fn from(form: SourceForm) -> Self {
        match form {
            SourceForm::Auto | SourceForm::Maildir => Self::Auto,
            SourceForm::Mbox => Self::Mbox,
            SourceForm::Eml => Self::Mail,
        }
    }
}

/// Imports files. Nothing is changed before the command line makes sense.
pub async fn run(args: &ImportArgs, admin: &Admin, form: Form) -> Result {
    for path in &args.paths {
        check(path, args.files.format)?;
    }
    let scope = scope(args);
    if let Some(address) = &args.to {
        let client = connect(&admin.at_least(PATIENCE)).await?;
        let user = User { address: address.clone(), paths: args.paths.clone() };
        let mut report = one(args, &user, &scope, admin, &client, form).await?;
        whole::complete(vec![(address, &mut report)], &<_>::default(), (args, admin, &client))
            .await?;
        return outcome::of_one(address, &report, args.mode(), form);
    }
    let (paths, assignments) = (args.paths.clone(), map::read(&args.files.map, &args.paths)?);
    let Users { users, outside, scope } =
        blocking(move || find_users(&paths, &assignments, &scope)).await?;
    let outside = report_of(outside);
    if users.is_empty() {
        return Err(no_users(&outside));
    }
    let client = connect(&admin.at_least(PATIENCE)).await?;
    let aliases = Aliases::find(&client, users.iter().map(|user| &user.address)).await?;
    let mut all = Vec::new();
    for user in users {
        form.say(format!("{} ...", user.address));
        let result = match aliases.check(&user.address, args.merge) {
            Ok(()) => one(args, &user, &scope, admin, &client, form).await,
            Err(failure) => Err(failure),
        };
        match result {
            Err(failure) if failure.gave_up => return Err(failure),
            result => all.push(OfUser::new(user.address, result)),
        }
    }
    let reports = all.iter_mut().map(OfUser::parts).collect();
    whole::complete(reports, &<_>::default(), (args, admin, &client)).await?;
    outcome::of_many(&all, &outside, args.mode(), form)
}

fn no_users(outside: &Report) -> Failure {
    let failure = Failure::new(Exit::Failed, "No users were found under these paths.")
        .why("--users expects PATH/DOMAIN/USER, such as /var/vmail/example.org/ann");
    let named = outside.failures.iter().take(SHOWN_MAX);
    named
        .fold(failure, |failure, (origin, why)| failure.why(format!("{origin}: {why}")))
        .next("dagctl mail import PATH --to ADDRESS    (for the mail of one user)")
}

fn scope(args: &ImportArgs) -> Scope {
    let folders = args.exclusions();
    let mut scope = Scope { merge: args.merge, ..Scope::default() };
    if !args.exclude.is_empty() {
        scope.excludes_folder = Arc::new(move |folder| folders.contains(folder));
    }
    if !args.files.exclude_path.is_empty() {
        let patterns = args.files.exclude_path.iter().map(|it| names(Path::new(it)).join("/"));
        let paths = Exclusions::new(&patterns.collect::<Vec<_>>());
        scope.excludes_path = Arc::new(move |path| ends_with(&paths, path));
    }
    scope
}

fn names(path: &Path) -> Vec<String> {
    let name = |part| match part {
        Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
        _ => None,
    };
    path.components().filter_map(name).collect()
}

/// Whether a pattern matches the end of a path. A match further up does not count, since it can be
/// above the directory that the operator gave.
fn ends_with(patterns: &Exclusions, path: &Path) -> bool {
    let names = names(&std::path::absolute(path).unwrap_or_default());
    let last = names.len().saturating_sub(1);
    (0..names.len())
        .any(|first| patterns.contains(&names[first..]) && !patterns.contains(&names[first..last]))
}

/// A path that is not there, or not what it is said to be, is refused before anything is changed.
fn check(path: &Path, form: SourceForm) -> Result {
    let what = || format!("Cannot import {}.", path.display());
    let facts =
        fs::metadata(path).map_err(|error| Failure::new(Exit::Failed, what()).why(error))?;
    if form == SourceForm::Maildir && !path.join("cur").is_dir() {
        let why = "it is not a Maildir: it has no `cur` directory";
        return Err(Failure::new(Exit::Failed, what())
            .why(why)
            .next("run the same command without --format"));
    }
    if !facts.is_dir() && !facts.is_file() {
        return Err(Failure::new(Exit::Failed, what()).why("it is neither a file nor a directory"));
    }
    Ok(())
}

async fn one(
    args: &ImportArgs,
    user: &User,
    scope: &Scope,
    admin: &Admin,
    client: &Client,
    form: Form,
) -> Result<Report> {
    let address = user.address.as_str();
    let (paths, scope) = (user.paths.clone(), scope.clone());
    let found = blocking(move || scope.survey(&paths)).await?;
    if !found.mixed.is_empty() {
        return Err(mixed(address, &found.mixed));
    }
    if let Some((path, why)) = &found.extras.rejected {
        return Err(Failure::new(
            Exit::Failed,
            format!("Cannot use the manifest {}.", path.display()),
        )
        .why(why)
        .next(format!("correct it, or import only the mail with --exclude-path {MANIFEST_FILE}")));
    }
    let mailbox = mailbox(args, address, admin, client).await?;
    let progress = Progress::new(BYTES, found.bytes, form);
    let import = Import {
        client,
        address,
        kind: args.files.format.into(),
        together: args.in_flight,
        again: args.again,
        mode: args.mode(),
        mailbox,
        records: &args.records(admin),
        whole_user: args.whole.whole_user,
        requested: Requested {
            aliases: args.files.with_aliases,
            quotas: args.files.with_quotas,
            hold: args.files.with_hold,
            scripts: args.files.with_scripts,
            rights: args.files.with_rights,
            public_rights: args.files.with_public_rights,
        },
    };
    let show = |event| match event {
        Event::Read(bytes) => progress.add(bytes),
        Event::Present(messages) => progress.tell(messages),
        Event::End => progress.end(),
    };
    import.run(found, &show).await
}

fn mixed(address: &str, maildirs: &[PathBuf]) -> Failure {
    let mut shown: Vec<String> =
        maildirs.iter().take(SHOWN_MAX).map(|path| path.display().to_string()).collect();
    shown.extend((maildirs.len() > SHOWN_MAX).then(|| "and more".to_owned()));
    Failure::new(Exit::Failed, format!("Cannot import into mailbox {address}."))
        .why(format!(
            "the source contains {} separate Maildirs, which may belong to different users: {}",
            maildirs.len(),
            shown.join(", ")
        ))
        .why("if they all belong in this mailbox, add --merge")
        .next("dagctl mail import PATH --users    (gives each user their own mailbox)")
}

/// Looks through directories in a thread that may wait for disks.
async fn blocking<T: Send + 'static>(look: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    Ok(tokio::task::spawn_blocking(look).await.map_err(anyhow::Error::from)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_end_of_a_path() {
        for (pattern, path, is_excluded) in [
            ("*.txt", "/srv/mail/notes.txt", true),
            ("mail/old", "/srv/mail/old", true),
            ("srv/mail/old", "/srv/mail/old", true),
            ("srv", "/srv/mail/old", false),
            ("old", "/srv/mail/bold", false),
        ] {
            let patterns = Exclusions::new(&[pattern.to_owned()]);
            assert_eq!(ends_with(&patterns, Path::new(path)), is_excluded, "{pattern} and {path}");
        }
    }
}
