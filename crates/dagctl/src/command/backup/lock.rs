//! The lock test, as `backup init` and `backup test-lock` run and show it.

use std::time::Duration;

use backup::{Repository, Settings};
use backup_target::s3::{Permission, Verdict};
use backup_target::{CONFIG, Error, Location, S3};
use serde::Serialize;

use super::days;
use crate::output::Form;

/// Stands for the agent's user in the policy.
const PRINCIPAL: &str = "AGENT-ARN";
const DIRECTORY: &str = "whoever can write to a directory can delete the backup";

pub const DAY: u64 = 86_400;
/// A server sets an object's time and its lock from two readings of its clock.
const TOLERANCE: Duration = Duration::from_secs(60);

/// The result of the lock test.
#[derive(Debug, Default, Serialize)]
pub struct Lock {
    pub locked: bool,
    /// How long a new object is locked.
    pub lock_seconds: u64,
    pub not_locked_because: Option<String>,
    /// The agent's policy, as text.
    pub policy: Option<String>,
    /// The settings of the bucket that the server let the agent's credentials write.
    pub writable_settings: Vec<String>,
    /// The settings for which it neither accepted nor denied that.
    pub unproven_settings: Vec<String>,
}

impl Lock {
    fn absent(why: impl ToString) -> Self {
        Self { not_locked_because: Some(why.to_string()), ..Self::default() }
    }

    /// The result of the latest test. It writes nothing.
    pub async fn recorded(repository: &Repository) -> Self {
        let (config, target) = (repository.config(), &**repository.target());
        if !target.can_lock() {
            return Self::absent(DIRECTORY);
        }
        let repeat = "`dagctl backup test-lock` repeats the test";
        if !config.locked {
            return Self::absent(format!("the bucket did not pass its last lock test; {repeat}"));
        }
        // The credentials may only be able to read objects, so an error does not contradict the test.
        if let Ok(Some(first)) = backup_target::find(target, CONFIG).await
            && target.retention(CONFIG, &first.id).await == Ok(None)
        {
            return Self::absent(format!("this bucket has not locked the repository; {repeat}"));
        }
        Self { locked: true, lock_seconds: config.lock_seconds, ..Self::default() }
    }

    /// Runs the test with the agent's credentials.
    pub async fn test(settings: &Settings, form: Form) -> Result<Self, Error> {
        if let Location::Directory(_) = settings.repository.location {
            return Ok(Self::absent(DIRECTORY));
        }
        let bucket = S3::open(&settings.repository)?;
        let id = uuid::Uuid::new_v4().simple().to_string();
        let waiting = || form.say("Waiting up to 3 minutes for the default retention to apply.");
        let period = match bucket.test_settled_lock(&id, waiting).await? {
            Verdict::NotLocked(flaw) => return Ok(Self::absent(flaw)),
            Verdict::Locked(period) => period,
        };
        let permissions = bucket.test_permissions().await?;
        let with = |wanted: Permission| {
            let found = permissions.iter().filter(|(_, permission)| *permission == wanted);
            found.map(|(setting, _)| setting.to_string()).collect()
        };
        let lock_seconds = (period + TOLERANCE / 2).as_secs() / 60 * 60;
        Ok(Self {
            locked: true,
            lock_seconds,
            not_locked_because: None,
            policy: Some(bucket.policy(PRINCIPAL, lock_seconds.div_ceil(DAY)).await?),
            writable_settings: with(Permission::Granted),
            unproven_settings: with(Permission::Unknown),
        })
    }

    pub fn period(&self) -> Duration {
        Duration::from_secs(self.lock_seconds)
    }

    /// The failed check, if there is a lock and it is too short.
    pub fn shortfall(&self, settings: &Settings) -> Option<String> {
        (self.locked && self.period() + TOLERANCE < settings.lock_period()).then(|| {
            format!(
                "lock-period: found {}; needed {} (keep + cycle + 5 days); raise the bucket's \
                 default retention, or lower `keep` and `cycle`",
                days(self.period()),
                days(settings.lock_period())
            )
        })
    }

    pub fn warnings(&self, settings: &Settings) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.period() > settings.lock_period() + Duration::from_secs(DAY) {
            let (period, needed) = (days(self.period()), days(settings.lock_period()));
            warnings.push(format!(
                "The bucket locks objects for {period}, but {needed} are enough. Erased mail is \
                 stored that much longer."
            ));
        }
        let open = [&self.writable_settings[..], &self.unproven_settings].concat();
        if !open.is_empty() {
            warnings.push(format!(
                "The server did not deny the agent's credentials a change of the bucket's {}. \
                 Apply the bucket policy or the user's policy that `dagctl backup policy` prints, \
                 and check it with `dagctl backup test-lock`.",
                open.join(", ")
            ));
        }
        warnings
    }

    /// The policy with its heading, if the test has produced one.
    pub fn policy_text(&self) -> Option<String> {
        let policy = self.policy.as_ref()?;
        Some(match policy.contains(PRINCIPAL) {
            true => format!(
                "\nBucket policy; replace {PRINCIPAL} with the ARN of the agent's user:\n{policy}"
            ),
            false => format!("\nPolicy to attach to the agent's user:\n{policy}"),
        })
    }

    pub fn line(&self) -> String {
        match &self.not_locked_because {
            None => format!("Lock:           locked for {}", days(self.period())),
            Some(why) => format!("Lock:           not locked: {why}"),
        }
    }
}
