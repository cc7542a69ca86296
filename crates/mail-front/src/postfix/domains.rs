//! The last answers about domains, which are all that the gateway remembers for Postfix.
//!
//! One Postfix process asks about the domain of every recipient in turn, so a round trip to the directory for each
//! would limit the whole queue. And `smtpd` remembers a failed lookup of a domain until it exits, so a hosted domain
//! stays hosted during an outage. The lookup of the recipient then defers the mail, and that is not remembered.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::store::Unavailable;

const FRESH: Duration = Duration::from_secs(1);
/// Senders choose the domains that are not hosted, so these must not accumulate.
const FOREIGN_MAX: usize = 1_000;
const DOMAIN_BYTES_MAX: usize = 255;

#[derive(Default)]
pub struct Domains(Mutex<Answers>);

/// Each domain with the time at which the directory was asked.
#[derive(Default)]
struct Answers {
    hosted: HashMap<String, Instant>,
    foreign: HashMap<String, Instant>,
}

impl Domains {
    /// Runs `lookup` unless there is a fresh answer.
    pub async fn is_hosted(
        &self,
        domain: &str,
        lookup: impl Future<Output = Result<bool, Unavailable>>,
    ) -> Result<bool, Unavailable> {
        let domain = canonical(domain);
        let asked = Instant::now();
        let last = self.last(&domain);
        if let Some((is_hosted, _)) = last.filter(|(_, at)| at.elapsed() < FRESH) {
            return Ok(is_hosted);
        }
        let Ok(is_hosted) = lookup.await else {
            return if matches!(last, Some((true, _))) { Ok(true) } else { Err(Unavailable) };
        };
        let mut answers = self.answers();
        if answers.foreign.len() >= FOREIGN_MAX {
            answers.foreign.clear();
        }
        answers.hosted.remove(&domain);
        if domain.len() <= DOMAIN_BYTES_MAX {
            let kept = if is_hosted { &mut answers.hosted } else { &mut answers.foreign };
            kept.insert(domain, asked);
        }
        Ok(is_hosted)
    }

    /// Whether the last answer about a canonical domain was that it is hosted.
    pub fn was_hosted(&self, domain: &str) -> bool {
        self.answers().hosted.contains_key(domain)
    }

    fn last(&self, domain: &str) -> Option<(bool, Instant)> {
        let answers = self.answers();
        let hosted = answers.hosted.get(domain).map(|at| (true, *at));
        hosted.or(answers.foreign.get(domain).map(|at| (false, *at)))
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().expect("no panic while held")
    }
}

/// The form that all spellings of a domain share.
pub fn canonical(domain: &str) -> String {
    idna::domain_to_ascii(domain).unwrap_or_else(|_| domain.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_lasts_a_second_and_only_a_hosted_domain_outlasts_an_outage() {
        let domains = Domains::default();
        for (seconds, domain, directory, expected) in [
            (0, "a.example", None, None),
            (0, "a.example", Some(true), Some(true)),
            (0, "A.example", Some(false), Some(true)),
            (60, "a.example", None, Some(true)),
            (0, "a.example", Some(false), Some(false)),
            (0, "a.example", Some(true), Some(false)),
            (1, "a.example", None, None),
            (0, "a.example", Some(true), Some(true)),
        ] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let found = domains.is_hosted(domain, async { directory.ok_or(Unavailable) }).await;
            assert_eq!(found.ok(), expected, "{seconds} {domain} {directory:?}");
        }
    }
}
