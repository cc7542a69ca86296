//! What an operator asks of a restore of whole mailboxes, and the steps that all such restores share.

use backup::{MarkDirectory, Marks, Repository};
use dag_admin::check::refused;
use dag_admin::failure::Result;
use futures::future::LocalBoxFuture;
use jiff::Timestamp;

use crate::job::{Event, Job, Options, Task};
use crate::record::Record;
use crate::report::Report;
use crate::repository::cannot_use;
use crate::service::Service;

/// Which point is restored, and how.
pub struct Request<'a> {
    /// Opens the repository, and trusts it until the given time.
    pub open: Box<dyn Fn(Option<Timestamp>) -> LocalBoxFuture<'static, Result<Repository>>>,
    /// Where the restore is recorded, if not in the repository.
    pub marks: Option<MarkDirectory>,
    /// The last point at or before this time is used, or else the latest.
    pub at: Option<Timestamp>,
    /// What the repository received after this time is ignored.
    pub trust_until: Option<Timestamp>,
    /// The operator's choices for the mailboxes.
    pub options: Options,
    /// If this is not set, the restore ends when its report has the plan.
    pub apply: bool,
    /// Is told how far the restore is.
    pub progress: &'a dyn Fn(Event<'_>),
}

impl Request<'_> {
    pub(crate) async fn open(&self, trust_until: Option<Timestamp>) -> Result<Repository> {
        (self.open)(trust_until).await
    }

    /// The marks of the repository, and those that are kept elsewhere.
    pub(crate) async fn read_marks(&self, repository: &Repository) -> Result<Marks> {
        let unreadable = || cannot_use("read the restore marks");
        let mut marks = repository.marks().await.map_err(unreadable())?;
        if let Some(outside) = &self.marks {
            outside.add_to(&mut marks, repository).map_err(unreadable())?;
        }
        Ok(marks)
    }

    /// Ends the planning, and returns whether there is work to do. A restore without any is not recorded.
    pub(crate) async fn start(
        &self,
        record: &Record,
        has_work: bool,
        report: &mut Report,
    ) -> Result<bool> {
        if !self.apply {
            return Ok(false);
        }
        let what = format!("Cannot restore {}; nothing was changed.", report.object);
        refused(&report.checks, what).map_or(Ok(()), Err)?;
        (self.progress)(Event::Approved(report));
        if has_work {
            record.start().await?;
        }
        report.applied = true;
        Ok(has_work || record.is_resumed())
    }

    pub(crate) async fn transfer(
        &self,
        record: &Record,
        service: &Service,
        tasks: &[Task<'_>],
        report: &mut Report,
    ) -> Result {
        let Record { repository, source, .. } = record;
        let (jump, options) = (record.jump(), self.options.clone());
        Job { service, repository, source, jump, options }.run(tasks, report, self.progress).await
    }
}
