//! The marks that a restore leaves in the repository. They let a rerun use the same point and the same jump, keep that
//! point from expiring, tell the agent about a new DAG, and make later restores jump further.

use backup::{Mark, MarkDirectory, Marks, PointHeader, Repository, Restore, Scope};
use dag_admin::check::CheckLine;
use dag_admin::failure::Result;
use dag_types::DagId;
use jiff::{SignedDuration, Timestamp};
use mailbox::backup::jump_distance;

use super::source::Source;
use crate::repository::cannot_use;
use crate::request::Request;

/// How long after the end of a restore a point must be complete to be sure to have its counters, whatever the clocks
/// of the two machines showed.
const SETTLED: SignedDuration = SignedDuration::from_hours(1);
/// The longest jump of a restore of mailboxes. Later restores of the DAG start above it, for all mailboxes.
const MAILBOX_JUMP_MAX: u32 = 1 << 28;
/// A counter jumps by at most a quarter of the numbers that it has left. From about this distance on, two restores may
/// therefore arrive at the same number.
const DISTINCT_JUMP_MAX: u32 = 1 << 29;

/// A new or resumed restore, with the repository and the point that it reads.
pub struct Record {
    /// The repository, which is trusted as far as this restore permits.
    pub repository: Repository,
    /// The restore point.
    pub source: Source,
    /// The last mark of an earlier restore with the same DAG and scope.
    pub earlier: Option<Restore>,
    /// The checks that this restore has to pass.
    pub checks: Vec<CheckLine>,
    mark: Restore,
    /// An earlier run has written this mark, and it still keeps the point from expiring.
    is_recorded: bool,
    outside: Option<MarkDirectory>,
}

impl Record {
    /// Continues the unfinished restore of `scope` to this DAG, or chooses the point and jump of a new one. It writes
    /// nothing. `repository` is trusted as far as the request says.
    pub async fn open(
        request: &Request<'_>,
        mut repository: Repository,
        dag: DagId,
        scope: Scope,
    ) -> Result<Self> {
        let (at, given) = (request.at, request.trust_until);
        let mut marks = request.read_marks(&repository).await?;
        let earlier = last(&marks, dag, &scope).cloned();
        let resumed = earlier.clone().filter(|mark| !mark.is_finished);
        let trust_until = resumed.iter().flat_map(|mark| mark.trust_until).chain(given).min();
        if trust_until != given {
            repository = request.open(trust_until).await?;
            marks = request.read_marks(&repository).await?;
        }
        let point = match (&resumed, at) {
            (Some(mark), None) => mark.point,
            _ => Source::resolve(&repository, at)?,
        };
        // The point of an abandoned restore may have expired, so another one may take its place.
        let was_abandoned = resumed.as_ref().is_some_and(|mark| is_abandoned(&marks, mark));
        let resumed = resumed.filter(|mark| !was_abandoned || mark.point == point);
        let is_recorded = resumed.is_some() && !was_abandoned;
        let mut checks: Vec<_> = resumed.iter().map(|mark| same_point(mark.point, point)).collect();
        let mut source = Source::read(&repository, &marks, point).await?;
        source.expect_all(&request.options.first)?;
        if let Some(latest) = repository.latest().filter(|it| it.number > point) {
            let read = repository.point(latest.number).await.map_err(|error| error.to_string());
            let updated = read.and_then(|it| source.accounts.update_to(&it).map_err(|it| it.what));
            source.warnings.extend(updated.err().map(|why| {
                format!("old passwords and disabled accounts may return, because the latest point is unreadable: {why}")
            }));
        }
        let unreadable =
            marks.unreadable.iter().map(|error| format!("a mark is unreadable: {error}"));
        source.warnings.extend(unreadable);
        source.warnings.extend(request.marks.iter().map(|MarkDirectory(path)| {
            format!(
                "this restore is recorded only in {}, so a running agent may delete its point when \
                 that expires. Give the same --marks to every later restore, until `dagctl backup \
                 connect --marks` has copied the marks into the repository",
                path.display()
            )
        }));
        let latest = match repository.latest() {
            Some(latest) => repository.header(latest.number).await.ok(),
            None => None,
        };
        let mark = resumed.unwrap_or_else(|| {
            let random = uuid::Uuid::new_v4().as_fields().0;
            let jump = jump_distance(unsaved_jump(&marks, &scope, latest.as_ref()), random);
            let time = Timestamp::now();
            Restore { time, point, dag, jump, scope, trust_until, is_finished: false }
        });
        // Waiting helps only against restores into this DAG, because the agent saves no other.
        let mut own = marks.restores.iter().filter(|it| it.dag == dag && it.is_finished);
        let unsaved = unsaved_jump(&marks, &mark.scope, latest.as_ref());
        if matches!(mark.scope, Scope::Mailboxes(_))
            && mark.jump > MAILBOX_JUMP_MAX
            && own.any(|it| it.jump == unsaved)
        {
            checks.push(too_long(mark.jump));
        }
        if mark.jump > DISTINCT_JUMP_MAX {
            source.warnings.push(
                "the repository records so many restores whose results it has not saved that new \
                 UIDs may repeat those of one of them; rebuild the cache of every mail client that \
                 has used such a restore"
                    .to_owned(),
            );
        }
        let outside = request.marks.clone();
        Ok(Self { repository, source, earlier, checks, mark, is_recorded, outside })
    }

    /// Whether an earlier run has started this restore and not finished it.
    pub fn is_resumed(&self) -> bool {
        self.earlier.as_ref().is_some_and(|mark| !mark.is_finished)
    }

    /// Whether the repository's later objects are ignored, also because an earlier run did so.
    pub fn has_trust_limit(&self) -> bool {
        self.mark.trust_until.is_some()
    }

    /// When the first run of this restore started.
    pub fn start_time(&self) -> Timestamp {
        self.mark.time
    }

    /// What is restored.
    pub fn scope(&self) -> &Scope {
        &self.mark.scope
    }

    /// The distance that the counters jump.
    pub fn jump(&self) -> u32 {
        self.mark.jump
    }

    /// Records the restore. This must succeed before the DAG is changed.
    pub async fn start(&self) -> Result {
        if self.is_recorded {
            return Ok(());
        }
        // The start of a restore that was abandoned is repeated with its time, by which later points are judged.
        let time = self.earlier.iter().find(|it| it.is_same(&self.mark)).map(|it| it.time);
        let mark = Restore { time: time.unwrap_or_else(Timestamp::now), ..self.mark.clone() };
        let written = self.write(mark, "record the restore").await;
        written.map_err(|failure| failure.why("nothing was changed"))
    }

    /// Records that the restore no longer needs its point.
    pub async fn finish(&self) -> Result {
        let mark = Restore { time: Timestamp::now(), is_finished: true, ..self.mark.clone() };
        self.write(mark, "record the end of the restore").await
    }

    async fn write(&self, mark: Restore, what: &str) -> Result {
        if let Some(outside) = &self.outside {
            return outside.write(&self.repository, mark).map_err(cannot_use(what));
        }
        let written = self.repository.write_mark(Mark::Restore(mark)).await;
        written.map(drop).map_err(|error| {
            cannot_use(format!("{what} in the repository"))(error).why(
                "if the repository is full or read-only, add --marks DIR to record the restore in \
                 a directory instead",
            )
        })
    }
}

/// Whether the last word on this restore is its abandonment.
fn is_abandoned(marks: &Marks, start: &Restore) -> bool {
    let mut all = marks.restores.iter().chain(&marks.untrusted_restores);
    all.rfind(|mark| mark.is_same(start)).is_some_and(Restore::is_abandonment)
}

/// A restore with `--trust-until` wrote its marks after that time. Other such marks may be an intruder's.
fn last<'a>(marks: &'a Marks, dag: DagId, scope: &Scope) -> Option<&'a Restore> {
    let own = marks.untrusted_restores.iter().filter(|mark| mark.trust_until.is_some());
    marks.restores.iter().chain(own).rfind(|mark| mark.dag == dag && mark.scope == *scope)
}

fn same_point(started: u64, requested: u64) -> CheckLine {
    let limit = format!("point {started}, from which the unfinished restore started");
    CheckLine {
        advice: "omit --at to resume that restore".to_owned(),
        ..CheckLine::new("same-point", format!("point {requested}"), &limit, started == requested)
    }
}

fn too_long(jump: u32) -> CheckLine {
    let (value, limit) = (format!("{jump} UIDs"), format!("at most {MAILBOX_JUMP_MAX}"));
    CheckLine {
        advice: "each restore skips the UIDs of the earlier ones; let holdfast-backup run for an \
                 hour, so that it has saved their results"
            .to_owned(),
        ..CheckLine::new("uid-jump", value, &limit, false)
    }
}

/// The longest jump that clients may have seen and that the counters in the repository may not include. Counting every
/// restore would make each jump longer than the last, and routine restores would use up the UIDs.
fn unsaved_jump(marks: &Marks, scope: &Scope, latest: Option<&PointHeader>) -> u32 {
    let all = || marks.restores.iter().chain(&marks.untrusted_restores);
    let overlaps = |mark: &&Restore| match (&mark.scope, scope) {
        (Scope::Mailboxes(theirs), Scope::Mailboxes(ours)) => {
            ours.iter().any(|id| theirs.contains(id))
        }
        _ => true,
    };
    let is_settled = |end: &Restore| {
        let is_later = |time: Timestamp| time.duration_since(end.time) > SETTLED;
        latest.is_some_and(|latest| {
            latest.dag == end.dag
                && latest.databases.iter().all(|it| it.complete_until.is_some_and(is_later))
        })
    };
    let saved: Vec<_> = all()
        .filter(|end| end.is_finished && !end.is_abandonment() && is_settled(end))
        .map(|it| (it.dag, it.jump))
        .collect();
    let unsaved = all().filter(overlaps).filter(|mark| !saved.contains(&(mark.dag, mark.jump)));
    unsaved.map(|mark| mark.jump).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use backup::DatabaseState;
    use dag_types::{DatabaseId, MailboxId};

    use super::*;

    const OLD: DagId = DagId([1; 16]);
    const NEW: DagId = DagId([2; 16]);

    fn hour(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3_600).expect("a small number")
    }

    fn mark(dag: DagId, jump: u32, scope: Scope, is_finished: bool) -> Restore {
        Restore { time: hour(10), point: 5, dag, jump, scope, trust_until: None, is_finished }
    }

    fn header(dag: DagId, time: Timestamp) -> PointHeader {
        let (id, name, complete_until) = (DatabaseId(16), "DB1".to_owned(), Some(time));
        let databases = vec![DatabaseState { id, name, is_holding: false, complete_until }];
        PointHeader {
            time,
            dag,
            dag_version: 3,
            directory_complete_until: time,
            databases,
            missing_bodies: 0,
            incomplete_mailboxes: Vec::new(),
        }
    }

    #[test]
    fn a_jump_counts_until_a_later_point_of_its_dag_has_its_counters() {
        let start = mark(NEW, 700, Scope::Dag, false);
        let mut marks = Marks { restores: vec![start.clone()], ..Marks::default() };
        let jump =
            |marks: &Marks, dag, at| unsaved_jump(marks, &Scope::Dag, Some(&header(dag, hour(at))));
        assert_eq!(jump(&marks, NEW, 99), 700, "it has not finished");
        marks.restores.push(Restore { is_finished: true, ..start });
        assert_eq!(jump(&marks, OLD, 99), 700, "the agent never saw the new DAG");
        assert_eq!(jump(&marks, NEW, 10), 700, "it has only just finished");
        assert_eq!(unsaved_jump(&marks, &Scope::Dag, None), 700);
        assert_eq!(jump(&marks, NEW, 12), 0);
        marks.untrusted_restores.push(mark(OLD, 900, Scope::Dag, false));
        assert_eq!(jump(&marks, NEW, 12), 900);
    }

    #[test]
    fn an_abandoned_restore_has_not_finished_and_its_jump_still_counts() {
        let start = mark(NEW, 700, Scope::Dag, false);
        let restores = vec![start.clone(), start.abandonment(hour(11))];
        let mut marks = Marks { restores, ..Marks::default() };
        assert_eq!(last(&marks, NEW, &Scope::Dag), Some(&start));
        assert_eq!(unsaved_jump(&marks, &Scope::Dag, Some(&header(NEW, hour(99)))), 700);
        assert!(is_abandoned(&marks, &start));
        marks.restores.push(start.clone());
        assert!(!is_abandoned(&marks, &start), "it was resumed");
    }

    #[test]
    fn restores_of_different_mailboxes_do_not_lengthen_each_other() {
        let only = |number| Scope::Mailboxes(vec![MailboxId([number; 16])]);
        let marks = Marks { restores: vec![mark(OLD, 700, only(1), true)], ..Marks::default() };
        assert_eq!(
            [only(2), only(1), Scope::Dag].map(|it| unsaved_jump(&marks, &it, None)),
            [0, 700, 700]
        );
    }

    #[test]
    fn a_rerun_finds_its_own_untrusted_mark_and_no_other() {
        let own = Restore { trust_until: Some(hour(3)), ..mark(NEW, 700, Scope::Dag, false) };
        let others = [mark(NEW, 1, Scope::Dag, true), Restore { dag: OLD, ..own.clone() }];
        let untrusted_restores = [own.clone()].into_iter().chain(others).collect();
        let marks = Marks { untrusted_restores, ..Marks::default() };
        assert_eq!(last(&marks, NEW, &Scope::Dag), Some(&own));
        assert_eq!(last(&marks, NEW, &Scope::Database("DB1".into())), None);
    }
}
