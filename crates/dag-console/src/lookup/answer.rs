//! An answer in words. It is the same for a customer and a stranger whenever their mailboxes fare the same.

use askama::Template;
use service_health::lookup::Answer;

use super::{Census, Conditions};
use crate::words::format;

#[derive(Debug, Template)]
#[template(path = "customers/answer.html")]
pub struct Wording {
    tone: &'static str,
    icon: &'static str,
    pub(super) headline: String,
    remarks: Vec<String>,
    emergency_url: Option<String>,
}

impl Wording {
    /// Says why there is no answer.
    pub fn refusal(headline: &str, remark: &str) -> Self {
        Self {
            tone: "warn",
            icon: "unknown",
            headline: headline.into(),
            remarks: vec![remark.into()],
            emergency_url: None,
        }
    }

    /// For the mailboxes in `databases`, or for the whole service if there are none. `whose` completes the word
    /// "mailboxes", and is None for a single mailbox.
    pub fn new(
        conditions: Option<&Conditions>,
        census: Option<&Census>,
        databases: &[u64],
        whose: Option<&str>,
        now_ms: u64,
    ) -> Self {
        const UNKNOWN: &str = "We cannot tell at the moment.";
        let Some(conditions) = conditions else {
            return Self::refusal(UNKNOWN, "No measurements are available.");
        };
        let measured = moment(conditions.at_ms);
        if conditions.is_stale(now_ms) {
            let remark = format!("Our measurements are out of date. The last is from {measured}.");
            return Self::refusal(UNKNOWN, &remark);
        }
        let answer = conditions.answer(databases);
        let (tone, icon) = match answer {
            Answer::NoKnownProblem => ("good", "ok"),
            Answer::SomeAffected => ("warn", "warn"),
            Answer::AllAffected => ("bad", "stop"),
            Answer::Unknown => ("warn", "unknown"),
        };
        let headline = match (answer, whose) {
            (Answer::Unknown, _) => UNKNOWN.to_owned(),
            (Answer::NoKnownProblem, None) => "There is no known problem with your mailbox.".into(),
            (Answer::SomeAffected, None) => "Your mailbox may be affected.".into(),
            (Answer::AllAffected, None) => "Your mailbox is affected.".into(),
            (Answer::NoKnownProblem, Some(whose)) => {
                format!("There is no known problem with mailboxes {whose}.")
            }
            (Answer::SomeAffected, Some(whose)) => {
                format!("Some mailboxes {whose} may be affected.")
            }
            (Answer::AllAffected, Some(whose)) => format!("All mailboxes {whose} are affected."),
        };
        let mut remarks = vec![format!("This is the state of {measured}.")];
        if answer == Answer::Unknown {
            remarks.insert(0, "Our measurements are incomplete.".into());
        }
        match census {
            None if whose.is_some() => remarks.push("It is about the service as a whole.".into()),
            Some(census) if now_ms > census.current_until_ms => remarks.push(format!(
                "It may be out of date for mailboxes that were created or moved after {}.",
                moment(census.taken_ms)
            )),
            _ => {}
        }
        let is_affected = matches!(answer, Answer::SomeAffected | Answer::AllAffected);
        let emergency_url = conditions.emergency_url.clone().filter(|_| is_affected);
        Self { tone, icon, headline, remarks, emergency_url }
    }
}

fn moment(millis: u64) -> String {
    format(millis, "%-d %B, %H:%M UTC")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_says_what_is_stale_and_old_measurements_give_none() {
        let census = Census::sample(&[], 0);
        let text = |at_ms, databases: &[u64], now_ms| {
            let conditions =
                Conditions { at_ms, good: vec![16], failing: vec![17], ..Conditions::default() };
            Wording::new(Some(&conditions), Some(&census), databases, Some("at x"), now_ms)
                .to_string()
        };
        assert!(text(0, &[16], 1_000).contains("no known problem"));
        assert!(text(0, &[17], 1_000).contains("All mailboxes at x are affected"));
        assert_eq!(text(0, &[], 1_000), text(0, &[16, 17], 1_000));
        assert!(text(0, &[16, 99], 1_000).contains("cannot tell"));
        for (at_ms, now_ms) in [(0, 181_000), (181_000, 0)] {
            let stale = text(at_ms, &[16], now_ms);
            assert!(
                stale.contains("out of date") && !stale.contains("no known problem"),
                "{stale}"
            );
        }
        assert!(!text(0, &[16], 1_000).contains("created or moved"));
        assert!(
            text(3_600_000, &[16], 3_600_000).contains("created or moved after 1 January, 00:00")
        );
    }
}
