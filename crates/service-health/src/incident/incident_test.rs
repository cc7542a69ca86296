use alloc::vec;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::probe::Component;

const MINUTE: u64 = 60_000;
/// 09:00 UTC.
const START: u64 = 20_000 * 1_440 * MINUTE + 540 * MINUTE;

/// One console, with its own clock.
#[derive(Clone)]
struct Console {
    name: &'static str,
    notes: Vec<Arc<Note>>,
    announcer: Announcer,
    now: u64,
    ids: u64,
}

impl Console {
    fn new(name: &'static str) -> Self {
        let announcer = Announcer::new(name.into(), Periods::default());
        let ids = u64::from(name.as_bytes()[0]) << 32;
        Self { name, notes: Vec::new(), announcer, now: START, ids }
    }

    fn shown(&self) -> Vec<Incident> {
        incidents(self.notes.clone(), Some(self.name))
    }

    fn only(&self) -> Incident {
        let [incident] = self.shown().try_into().expect("one incident");
        incident
    }

    fn id(&mut self) -> Id {
        self.ids += 1;
        Id::new(self.ids)
    }

    /// Measures the same now and after each of the coming minutes.
    fn measure(&mut self, measurement: &Measurement, minutes: u64) {
        for minute in 0..=minutes {
            self.now += minute.min(1) * MINUTE;
            let all = incidents(self.notes.clone(), None);
            let id = self.id();
            let note = self.announcer.observe(measurement, &self.shown(), &all, id, self.now);
            assert!(note.as_ref().is_none_or(Note::is_valid), "{note:?}");
            self.notes.extend(note.map(Arc::new));
        }
    }

    fn write(&mut self, change: impl FnOnce(&mut Draft)) -> Result<Id, Rejection> {
        let mut draft = Draft {
            id: self.id(),
            console: self.name.into(),
            author: "ann".into(),
            subject: Subject::Current,
            text: "We are working on it.".into(),
            title: None,
            stage: None,
            level: None,
            scope: Scope::default(),
            next_update_in_ms: None,
            began_ms: None,
            window: None,
        };
        change(&mut draft);
        let note = draft.compose(&self.shown(), &Periods::default(), self.now)?;
        let id = note.id;
        self.notes.push(Arc::new(note));
        Ok(id)
    }

    fn stage(&mut self, stage: Stage) -> Id {
        self.write(|it| it.stage = Some(stage)).unwrap()
    }

    fn fetch(&mut self, other: &Self) {
        let new: Vec<_> = other.notes.iter().filter(|it| !self.notes.contains(it)).collect();
        self.notes.extend(new.into_iter().cloned());
    }

    fn level(&self, measured: Level) -> Level {
        let concerns = |scope: &Scope| scope.includes(Component::Reading, Some("Business"));
        public_level(measured, &self.shown(), concerns, self.now)
    }

    fn is_overdue(&self) -> bool {
        self.only().is_overdue(&Periods::default(), self.now)
    }
}

fn failing(since_ms: u64, level: Level) -> Measurement {
    let scope =
        Scope { services: vec![Component::Receiving, Component::Reading], groups: Vec::new() };
    Measurement::Failing { since_ms, level, scope }
}

fn in_outage(name: &'static str) -> Console {
    let mut console = Console::new(name);
    console.measure(&failing(START, Level::PartialOutage), 2);
    console
}

#[test]
fn two_bad_minutes_open_an_incident_and_ten_good_ones_resolve_it() {
    let mut console = Console::new("a");
    console.measure(&failing(START, Level::PartialOutage), 1);
    assert_eq!(console.shown(), []);
    assert_eq!(console.level(Level::PartialOutage), Level::Checking);
    console.measure(&failing(START, Level::PartialOutage), 1);
    assert_eq!(console.only().began_ms, START);
    assert_eq!(console.notes[0].text, "Our test messages have been failing since 09:00 UTC.");
    assert_eq!(console.level(Level::PartialOutage), Level::PartialOutage);

    for level in [Level::MajorOutage, Level::PartialOutage, Level::MajorOutage] {
        console.measure(&failing(START, level), 1);
    }
    assert_eq!(console.notes.len(), 2, "only the first worsening is announced");
    assert_eq!(console.only().title, "Mailboxes cannot be reached");

    console.measure(&Measurement::Good, 9);
    console.measure(&Measurement::Unknown, 30);
    console.measure(&Measurement::Good, 9);
    assert!(console.only().is_open(), "unmeasured time is not good time");
    console.measure(&Measurement::Good, 1);
    assert_eq!(console.only().resolved_ms, Some(console.now));
}

#[test]
fn an_outage_after_intermittent_failures_is_announced_immediately() {
    let mut console = Console::new("a");
    console.measure(&failing(START, Level::Degraded), 3);
    assert_eq!(console.only().title, "Mail works only intermittently");
    console.measure(&failing(console.now, Level::MajorOutage), 0);
    assert_eq!(console.only().title, "Mailboxes cannot be reached");
}

#[test]
fn only_a_person_resolves_what_a_person_has_written_to() {
    let mut console = in_outage("a");
    console.stage(Stage::Identified);
    console.measure(&Measurement::Good, 20);
    assert_eq!(console.only().latest().stage, Stage::Identified);
    assert_eq!(console.level(Level::Working), Level::Working, "the measurement is no claim");
    console.measure(&failing(console.now, Level::PartialOutage), 2);
    let stages: Vec<_> = console.only().notes.iter().map(|it| it.stage.name()).collect();
    assert_eq!(stages, ["investigating", "identified", "monitoring", "investigating"]);
}

#[test]
fn resolving_hides_no_failure() {
    let mut console = in_outage("a");
    console.stage(Stage::Resolved);
    assert!(console.level(Level::PartialOutage) > Level::Working);
    console.measure(&failing(START, Level::PartialOutage), 1);
    assert_eq!(console.shown().len(), 1);
    console.measure(&failing(START, Level::PartialOutage), 2);
    assert!(console.shown()[1].is_open());
}

#[test]
fn a_note_is_overdue_after_its_promise_or_fifteen_minutes_of_silence() {
    let mut console = in_outage("a");
    console.now += 15 * MINUTE;
    assert!(!console.is_overdue());
    console.now += 1;
    assert!(console.is_overdue());
    let note = console.stage(Stage::Identified);
    console.now += 30 * MINUTE;
    assert!(!console.is_overdue());
    console.now += 1;
    console.write(|it| it.subject = Subject::Correction(note)).unwrap();
    assert!(console.is_overdue(), "a correction is no update");
    console.stage(Stage::Resolved);
    console.now += 999 * MINUTE;
    assert!(!console.is_overdue());
}

#[test]
fn an_incident_stays_open_if_one_of_two_concurrent_notes_keeps_it_open() {
    let mut alpha = in_outage("a");
    let mut beta = Console::new("b");
    alpha.stage(Stage::Identified);
    beta.fetch(&alpha);
    alpha.stage(Stage::Monitoring);
    beta.now = alpha.now + MINUTE;
    beta.stage(Stage::Resolved);
    alpha.fetch(&beta);
    assert_eq!(alpha.only().notes.len(), 4);
    assert_eq!(alpha.only().latest().stage, Stage::Monitoring);
    alpha.stage(Stage::Resolved);
    assert!(!alpha.only().is_open(), "although its clock is behind");
}

#[test]
fn a_note_from_a_wrong_clock_misdates_no_other() {
    let mut console = in_outage("a");
    let now = console.now;
    console.now += 2 * 1_440 * MINUTE;
    console.stage(Stage::Identified);
    console.now = now + MINUTE;
    console.stage(Stage::Resolved);
    assert_eq!(console.only().resolved_ms, Some(console.now));
    assert_eq!(console.only().updated_ms(), console.now);
}

#[test]
fn a_publisher_shows_and_resolves_only_what_it_measured() {
    let alpha = in_outage("a");
    let mut beta = Console::new("b");
    beta.fetch(&alpha);
    assert_eq!(beta.shown(), []);
    beta.measure(&failing(START + MINUTE, Level::PartialOutage), 3);
    assert_eq!(beta.only().id, alpha.only().id, "both report one incident");
    beta.measure(&Measurement::Good, 10);
    assert!(!beta.only().is_open());
    beta.measure(&failing(beta.now, Level::PartialOutage), 2);
    assert_eq!(beta.shown().len(), 2, "the incident that alpha left open is not reopened");
}

#[test]
fn publishers_that_had_not_heard_of_each_other_have_one_incident() {
    let mut alpha = in_outage("a");
    let mut beta = in_outage("b");
    let ids = [alpha.only().id, beta.only().id];
    alpha.stage(Stage::Identified);
    alpha.fetch(&beta);
    beta.fetch(&alpha);
    assert_eq!([alpha.only().id, beta.only().id], ids, "each keeps its links");
    assert_eq!(beta.only().latest().stage, Stage::Identified);
    assert_eq!(incidents(beta.notes.clone(), None).len(), 1);

    beta.write(|it| (it.subject, it.stage) = (Subject::Incident(ids[0]), Some(Stage::Resolved)))
        .unwrap();
    alpha.fetch(&beta);
    assert!(!alpha.only().is_open() && !beta.only().is_open());
    beta.measure(&failing(beta.now, Level::PartialOutage), 3);
    assert_eq!(beta.shown().len(), 2, "a later failure is another incident");

    // A person was first, on the other side. What a person opens on purpose stays apart.
    let mut desk = Console::new("c");
    desk.write(|_| {}).unwrap();
    let mut publisher = in_outage("d");
    publisher.fetch(&desk);
    assert_eq!(publisher.only().notes.len(), 2);
    publisher.write(|it| it.subject = Subject::New).unwrap();
    assert_eq!(publisher.shown().len(), 2);
}

#[test]
fn a_note_makes_its_components_worse_and_never_better() {
    let mut console = Console::new("a");
    console.write(|_| {}).unwrap();
    assert_eq!(console.level(Level::Working), Level::Degraded);
    console.write(|it| it.scope.groups = vec!["Private".into()]).unwrap();
    assert_eq!(console.level(Level::Working), Level::Working);
    console.write(|it| it.level = Some(Level::Working)).unwrap();
    for measured in Level::ALL {
        assert_eq!(console.level(*measured), *measured);
    }
}

#[test]
fn corrections_replace_a_text_and_leave_the_incident_resolved() {
    let mut console = Console::new("a");
    let wrong = console.write(|it| it.text = "wrong".into()).unwrap();
    console.now += MINUTE;
    console.stage(Stage::Resolved);
    let before = console.only();
    console.now += MINUTE;
    let correct = |note, text: &'static str| {
        move |it: &mut Draft| (it.subject, it.text) = (Subject::Correction(note), text.into())
    };
    let first = console.write(correct(wrong, "still wrong")).unwrap();
    console.write(correct(first, "right")).unwrap();
    console.write(|it| it.subject = Subject::Incident(before.id)).unwrap();
    let after = console.only();
    assert_eq!(after.resolved_ms, before.resolved_ms);
    let texts: Vec<_> = after.notes.iter().map(|it| after.text_of(it)).collect();
    assert!(texts.contains(&"right") && !texts.concat().contains("wrong"), "{texts:?}");
}

#[test]
fn a_maintenance_follows_its_window_and_hides_no_outage() {
    let mut console = Console::new("a");
    let window = Window { start_ms: START + 60 * MINUTE, end_ms: START + 120 * MINUTE };
    let id = console.write(|it| (it.subject, it.window) = (Subject::New, Some(window))).unwrap();
    assert_eq!(console.level(Level::Working), Level::Working);
    console.now = window.start_ms;
    assert_eq!(console.level(Level::Working), Level::Maintenance);
    assert!(!console.is_overdue());
    assert_eq!(console.only().ended_ms(window.end_ms + 5), Some(window.end_ms));
    let identified = |it: &mut Draft| {
        (it.subject, it.stage) = (Subject::Incident(id), Some(Stage::Identified));
    };
    assert_eq!(console.write(identified), Err(Rejection::MaintenanceStage));
    console.measure(&failing(console.now + 1, Level::MajorOutage), 3);
    assert_eq!(console.shown()[1].title, "Interruption during planned maintenance");
    assert_eq!(console.level(Level::MajorOutage), Level::MajorOutage);
}

#[test]
fn a_draft_is_tidied_or_rejected_with_the_cause() {
    let mut console = Console::new("a");
    let past = Window { start_ms: 0, end_ms: START };
    let cases: [(&dyn Fn(&mut Draft), Rejection); 7] = [
        (&|it| it.text = "\u{feff} \u{200b}\r\n".into(), Rejection::Empty("text")),
        (&|it| it.text = "ü".repeat(2_001), Rejection::TooLong("text", 2_001, 2_000)),
        (&|it| it.title = Some("a\u{202e}b".into()), Rejection::ControlCharacter("title", 0x202e)),
        (&|it| it.stage = Some(Stage::Resolved), Rejection::NoneOpen),
        (&|it| it.stage = Some(Stage::Scheduled), Rejection::NotMaintenance),
        (&|it| it.next_update_in_ms = Some(u64::MAX), Rejection::Promise),
        (&|it| it.window = Some(past), Rejection::Window),
    ];
    for (change, rejection) in cases {
        assert_eq!(console.write(change), Err(rejection));
    }
    console.write(|it| it.text = "\u{feff} One\t<b>\r\n\r\n \r\nTwo \r\n".into()).unwrap();
    assert_eq!(console.notes[0].text, "One <b>\n\nTwo");
    console.write(|it| it.subject = Subject::New).unwrap();
    assert_eq!(console.write(|_| {}), Err(Rejection::SeveralOpen(2)));
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(58), failure_persistence: None, ..Config::default() })]

    /// The model says that an incident is open if somebody wrote an open note that nobody saw before writing.
    #[test]
    fn consoles_agree_whatever_the_order_and_the_clocks(
        steps in prop::collection::vec((0..3usize, 0..3usize, 0..4usize, 0..60u64), 0..30),
    ) {
        let mut consoles = ["a", "b", "c"].map(Console::new);
        let id = consoles[0].write(|_| {}).unwrap();
        let first = consoles[0].clone();
        consoles.iter_mut().for_each(|it| it.fetch(&first));
        let mut unanswered = first.notes.clone();
        for (at, from, stage, clock) in steps {
            let other = consoles[from].clone();
            let console = &mut consoles[at];
            console.fetch(&other);
            console.now = START + clock * MINUTE;
            unanswered.retain(|it| !console.notes.contains(it));
            let stage = Some(Stage::ALL[stage]);
            console.write(|it| (it.subject, it.stage) = (Subject::Incident(id), stage)).unwrap();
            unanswered.extend(console.notes.last().cloned());
        }
        for other in consoles.clone() {
            consoles.iter_mut().for_each(|it| it.fetch(&other));
        }
        let agreed = consoles[0].only();
        prop_assert_eq!(agreed.is_open(), unanswered.iter().any(|it| it.is_open()));
        for console in &consoles {
            prop_assert_eq!(&console.only(), &agreed);
        }
        // The oldest notes expire first, which must not reopen anything.
        for expired in 0..agreed.notes.len() {
            let rest = incidents(agreed.notes[expired..].to_vec(), None);
            prop_assert!(agreed.is_open() || !rest[0].is_open());
        }
    }
}

#[test]
fn a_stated_outage_lasts_from_its_given_start_to_the_next_statement() {
    let mut console = Console::new("a");
    for began_ms in [START + 1, START - START_MAX_MS - 1] {
        assert_eq!(console.write(|it| it.began_ms = Some(began_ms)), Err(Rejection::Start));
    }
    let (major, since) = (Some(Level::MajorOutage), Some(START - 5 * MINUTE));
    for (level, began_ms) in [(major, since), (Some(Level::Degraded), None), (major, None)] {
        console.write(|it| (it.level, it.began_ms) = (level, began_ms)).unwrap();
        console.now += MINUTE;
    }
    console.write(|it| it.stage = Some(Stage::Resolved)).unwrap();
    let incident = console.only();
    let stated = incident.stated_outages(console.now + MINUTE).into_iter().map(|it| it.0);
    let stated: Vec<_> = stated.filter(|it| !it.is_empty()).collect();
    assert_eq!(
        stated,
        [START - 5 * MINUTE..START + MINUTE, START + 2 * MINUTE..START + 3 * MINUTE]
    );
    assert_eq!(incident.began_ms, START - 5 * MINUTE);
}
