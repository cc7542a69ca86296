//! The options, the progress and the output of the commands that restore whole mailboxes with [`backup_restore`].

pub mod outcome;
pub mod progress;

use std::path::PathBuf;

use backup::MarkDirectory;
use backup_restore::job::{Event, Options};
use backup_restore::request::Request;

use crate::change::typed_command;
use crate::failure::Result;
use crate::repository::{PointArgs, open};

/// The options of every restore of whole mailboxes.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobArgs {
    /// Restore these mailboxes from the backup before all others, as comma-separated addresses. Can
    /// be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub first: Vec<String>,
    /// Number of mailboxes to restore from the backup concurrently [default: 16]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub parallel: Option<u16>,
    /// Create a mailbox empty if the backup cannot supply its folders and its list of messages,
    /// instead of leaving it unavailable. `dagctl mail restore` can then add an earlier point's messages
    #[arg(long)]
    pub empty_if_damaged: bool,
    /// Record the restore in this existing directory, because the repository is full or read-only.
    /// Give the same directory to every later restore, and to `dagctl backup connect`
    #[arg(long, value_name = "DIR")]
    pub marks: Option<PathBuf>,
}

impl JobArgs {
    /// The request for a restore of this point with these choices.
    pub fn request<'a>(
        &self,
        point: &PointArgs,
        apply: bool,
        progress: &'a dyn Fn(Event<'_>),
    ) -> Result<Request<'a>> {
        let Self { first, parallel, empty_if_damaged, marks } = self.clone();
        let settings = point.repository.file.read()?;
        Ok(Request {
            open: Box::new(move |trust_until| Box::pin(open(settings.clone(), trust_until))),
            marks: marks.map(MarkDirectory),
            at: point.at,
            trust_until: point.repository.trust_until,
            options: Options { first, parallel, empty_if_damaged },
            apply,
            progress,
        })
    }
}

/// The typed command in the form that performs or resumes the restore.
pub fn applying_command() -> String {
    match std::env::args_os().any(|word| word == "--apply") {
        true => typed_command(),
        false => format!("{} --apply", typed_command()),
    }
}
