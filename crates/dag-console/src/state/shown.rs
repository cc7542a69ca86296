//! The plans that were last offered for execution, so that an outdated one can be compared with its successor.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

/// An older plan is still executed or rejected correctly, but its differences are not listed.
const KEPT: usize = 128;

/// What a plan states about each of its subjects, such as a database or a check.
pub type Facts = BTreeMap<String, String>;

/// Plans by their request IDs. Each is one JSON text, which takes far less memory than its map.
#[derive(Debug, Default)]
pub struct Shown(Mutex<VecDeque<(String, Box<str>)>>);

#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    pub subject: String,
    pub before: String,
    pub now: String,
}

impl Shown {
    pub fn remember(&self, request: &str, facts: Facts) {
        let facts = serde_json::to_string(&facts).expect("its keys are text").into();
        let mut plans = self.0.lock().expect("no panic while held");
        plans.truncate(KEPT - 1);
        plans.push_front((request.to_owned(), facts));
    }

    /// `None` if the earlier plan has been forgotten.
    pub fn differences(&self, request: &str, now: &Facts) -> Option<Vec<Difference>> {
        let plans = self.0.lock().expect("no panic while held");
        let (_, before) = plans.iter().find(|(id, _)| id == request)?;
        let before: &Facts = &serde_json::from_str(before).ok()?;
        let subjects = before.keys().chain(now.keys().filter(|it| !before.contains_key(*it)));
        let stated = |facts: &Facts, subject: &str| {
            facts.get(subject).cloned().unwrap_or_else(|| "not in the plan".to_owned())
        };
        let difference = |subject: &String| Difference {
            subject: subject.clone(),
            before: stated(before, subject),
            now: stated(now, subject),
        };
        Some(subjects.map(difference).filter(|it| it.before != it.now).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(pairs: &[(&str, &str)]) -> Facts {
        pairs.iter().map(|(subject, fact)| (subject.to_string(), fact.to_string())).collect()
    }

    #[test]
    fn what_changed_came_or_went_is_a_difference() {
        let shown = Shown::default();
        shown.remember("r", facts(&[("DB1", "moves"), ("DB2", "moves"), ("DB3", "moves")]));
        let now = facts(&[("DB1", "moves"), ("DB2", "stays"), ("DB4", "moves")]);
        let found = shown.differences("r", &now).unwrap();
        let found: Vec<_> = found.iter().map(|it| [&*it.subject, &it.before, &it.now]).collect();
        let absent = "not in the plan";
        assert_eq!(
            found,
            [["DB2", "moves", "stays"], ["DB3", "moves", absent], ["DB4", absent, "moves"]]
        );
    }

    #[test]
    fn a_forgotten_plan_is_not_reported_as_unchanged() {
        let shown = Shown::default();
        (0..=KEPT).for_each(|request| shown.remember(&request.to_string(), Facts::new()));
        assert_eq!(shown.differences("0", &Facts::new()), None);
        assert_eq!(shown.differences("1", &Facts::new()), Some(Vec::new()));
    }
}
