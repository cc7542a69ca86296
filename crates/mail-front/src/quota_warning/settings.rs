//! The `[quota_warnings]` section.

use std::time::Duration;

use anyhow::ensure;
use daemon::inventory::Inventory;
use serde::Deserialize;
use units::Span;

const DAY: Duration = Duration::from_secs(86_400);
/// A mailbox remembers the id of an expunged warning for this long.
const PERIOD_MAX: Duration = DAY.saturating_mul(14);
const PERIOD_MIN: Duration = Duration::from_secs(10);
const SUBJECT_BYTES_MAX: usize = 500;
/// Leaves room for the header and the encoding in what a node stores beyond the quota.
const TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    pub thresholds: Vec<u32>,
    pub period: Span,
    pub from: Option<String>,
    pub subject: String,
    pub text: String,
    pub rejected_subject: String,
    pub rejected_text: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            thresholds: vec![80, 95],
            period: Span(DAY * 7),
            from: None,
            subject: "Your mailbox is {percent}% full".into(),
            text:
                "When it is full, new mail is rejected. Delete messages and empty the Trash folder."
                    .into(),
            rejected_subject: "A message did not fit into your mailbox".into(),
            rejected_text:
                "It was rejected. To make room, delete messages and empty the Trash folder.".into(),
        }
    }
}

impl Settings {
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.thresholds.iter().all(|percent| (1..=100).contains(percent)),
            "quota_warnings.thresholds must be percentages from 1 to 100"
        );
        ensure!(
            (PERIOD_MIN..=PERIOD_MAX).contains(&self.period.0),
            "quota_warnings.period must be from 10s to 14d"
        );
        let is_address = |text: &str| {
            let is_plain = |it: char| it.is_ascii_graphic() && !"<>()\",;:\\@".contains(it);
            let is_part = |part: &str| !part.is_empty() && part.chars().all(is_plain);
            text.len() <= 254
                && text.split_once('@').is_some_and(|(local, host)| is_part(local) && is_part(host))
        };
        ensure!(
            self.from.as_deref().is_none_or(is_address),
            "quota_warnings.from must be a plain address such as postmaster@example.org"
        );
        let subjects = [("subject", &self.subject), ("rejected_subject", &self.rejected_subject)];
        for (key, subject) in subjects {
            ensure!(
                (1..=SUBJECT_BYTES_MAX).contains(&subject.len())
                    && !subject.contains(char::is_control),
                "quota_warnings.{key} must be one line of 1 to {SUBJECT_BYTES_MAX} bytes"
            );
        }
        for (key, text) in [("text", &self.text), ("rejected_text", &self.rejected_text)] {
            ensure!(
                text.len() <= TEXT_BYTES_MAX,
                "quota_warnings.{key} must not exceed {TEXT_BYTES_MAX} bytes"
            );
        }
        Ok(())
    }

    /// Gateways that differ in these send a mailbox more warnings than either would.
    pub fn describe(&self, inventory: &mut Inventory) {
        inventory.set("quota_warnings.thresholds", &self.thresholds);
        inventory.setting("quota_warnings.period", self.period);
    }

    /// The highest threshold that is reached.
    pub(super) fn threshold(&self, used_percent: u32) -> Option<u32> {
        self.thresholds.iter().copied().filter(|it| *it <= used_percent).max()
    }
}

#[cfg(test)]
mod tests {
    use super::Settings;

    #[test]
    fn an_unusable_value_is_rejected_by_its_key() {
        Settings::default().check().unwrap();
        for line in [
            "thresholds = [0]",
            "thresholds = [80, 101]",
            "period = '0'",
            "period = '15d'",
            "from = 'Support <a@example.org>'",
            "from = 'postmaster'",
            "subject = \"Full\\r\\nBcc: a@example.org\"",
            "rejected_subject = ''",
            &format!("text = '{}'", "a".repeat(9_000)),
        ] {
            let error = toml::from_str::<Settings>(line).unwrap().check().unwrap_err().to_string();
            let key = line.split(' ').next().unwrap();
            assert!(error.starts_with(&format!("quota_warnings.{key} ")), "{error}");
        }
    }
}
