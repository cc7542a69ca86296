//! Which health codes are told by hooks, and when: once when one has come to stay, once when it has gone.
//!
//! A code that comes and goes is one trouble and not many. So it is told after it stood for a while, and it
//! is over only after it was away for a while, which doubles each time it comes back soon.

use std::collections::BTreeMap;

use dag_types::Millis;

/// How long a code has to stand: a node that is started anew is back by then.
const STANDS: Millis = Millis(30_000);
/// How long it has to be away, at first and at most.
const AWAY: Millis = Millis(60_000);
const AWAY_MAX: Millis = Millis(3_600_000);

/// What is wrong now: a code, and what a status says of it.
pub type Present = BTreeMap<&'static str, String>;

/// One code's story.
#[derive(Debug, Clone, Default)]
struct Story {
    /// It was told that it is there.
    told: bool,
    /// Since when it is otherwise than was told.
    since: Option<Millis>,
    /// What a status said of it last.
    words: String,
    /// How long it has to be away this time; 0: it never was there.
    away: Millis,
    /// When it was told to be gone.
    gone: Option<Millis>,
}

/// Something to tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Of which code.
    pub code: &'static str,
    /// It is there; else it is gone.
    pub appeared: bool,
    /// Since when; a repetition has the same.
    pub since: Millis,
    /// What a status says of it, or said last.
    pub words: String,
}

/// The stories of all codes, as one control leader follows them.
#[derive(Debug, Clone, Default)]
pub struct Stories {
    by_code: BTreeMap<&'static str, Story>,
}

impl Stories {
    /// Goes on from what earlier leaders told of a code last.
    pub fn know(&mut self, code: &'static str, told: bool) {
        self.by_code.entry(code).or_default().told = told;
    }

    /// Looks at what is wrong now, and gives what is to be told. It is given again until [`Self::tell`].
    pub fn look(&mut self, now: Millis, present: &Present) -> Vec<Change> {
        for (code, words) in present {
            self.by_code.entry(code).or_default().words.clone_from(words);
        }
        let due = self.by_code.iter_mut().filter_map(|(code, story)| {
            let appeared = present.contains_key(code);
            if appeared == story.told {
                story.since = None;
                return None;
            }
            let since = *story.since.get_or_insert(now);
            let patience = if appeared { STANDS } else { story.away.max(AWAY) };
            let (code, words) = (*code, story.words.clone());
            (now.saturating_sub(since) >= patience).then_some(Change {
                code,
                appeared,
                since,
                words,
            })
        });
        due.collect()
    }

    /// A change was told.
    pub fn tell(&mut self, now: Millis, change: &Change) {
        let story = self.by_code.entry(change.code).or_default();
        (story.told, story.since) = (change.appeared, None);
        if !change.appeared {
            story.gone = Some(now);
            return;
        }
        let soon = story.gone.is_some_and(|gone| now.saturating_sub(gone) < AWAY_MAX);
        story.away = if soon { Millis(story.away.0 * 2).clamp(AWAY, AWAY_MAX) } else { AWAY };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "DISK_LOW";

    /// Looks every five seconds while the code is there or not, and gives when something was told.
    fn play(
        stories: &mut Stories,
        now: &mut Millis,
        seconds: u64,
        there: impl Fn(u64) -> bool,
    ) -> Vec<(u64, bool)> {
        let mut told = Vec::new();
        for second in (0..seconds).step_by(5) {
            *now = *now + Millis(5_000);
            let present: Present =
                there(second).then(|| (CODE, "full".into())).into_iter().collect();
            for change in stories.look(*now, &present) {
                assert_eq!((change.code, change.words.as_str()), (CODE, "full"));
                stories.tell(*now, &change);
                told.push((second, change.appeared));
            }
        }
        told
    }

    #[test]
    fn a_code_is_told_once_when_it_came_to_stay_and_once_when_it_is_gone() {
        let (mut stories, mut now) = (Stories::default(), Millis(0));
        assert_eq!(play(&mut stories, &mut now, 25, |_| true), [], "a start anew");
        assert_eq!(play(&mut stories, &mut now, 60, |_| false), []);
        assert_eq!(play(&mut stories, &mut now, 3_600, |_| true), [(30, true)]);
        assert_eq!(play(&mut stories, &mut now, 3_600, |_| false), [(60, false)]);
    }

    #[test]
    fn one_that_flaps_is_told_ever_more_seldom() {
        let (mut stories, mut now) = (Stories::default(), Millis(0));
        // Two minutes there, two minutes away: 360 changes in 12 hours.
        let told = play(&mut stories, &mut now, 12 * 3_600, |second| second / 120 % 2 == 0);
        assert!(told.len() <= 5, "{told:?}");
        assert_eq!(told.last().map(|(_, appeared)| *appeared), Some(true));
    }

    #[test]
    fn what_could_not_be_told_is_tried_again_as_the_same() {
        let mut stories = Stories::default();
        let present: Present = [(CODE, "full".to_owned())].into();
        assert_eq!(stories.look(Millis(1_000), &present), []);
        let first = stories.look(Millis(40_000), &present);
        assert_eq!(first[0].since, Millis(1_000));
        assert_eq!(stories.look(Millis(45_000), &present), first);
    }

    #[test]
    fn a_new_leader_does_not_tell_what_the_one_before_has_told() {
        let (mut stories, mut now) = (Stories::default(), Millis(0));
        stories.know(CODE, true);
        assert_eq!(play(&mut stories, &mut now, 600, |_| true), []);
        let mut stories = Stories::default();
        stories.know(CODE, true);
        assert_eq!(stories.look(Millis(0), &Present::new()), []);
        assert!(!stories.look(Millis(60_000), &Present::new())[0].appeared);
    }
}
