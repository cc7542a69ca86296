//! `baselines.json`: what a service has learned, and its current warnings.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use files::Access;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use service_health::baseline::{
    Comparison, Deletions, Deliveries, Hour, MassDeletion, Quiet, Week,
};

use super::learned::Learned;
use crate::settings::baselines::{Settings, local_hour};
use crate::watch::now_ms;

#[derive(Serialize, Deserialize)]
struct Stored {
    time_zone: String,
    deliveries: BTreeMap<String, StoredDeliveries>,
    deletions: BTreeMap<u64, StoredDeletions>,
}

#[derive(Serialize, Deserialize)]
struct StoredDeliveries {
    /// The local hour, the messages and the measured seconds.
    hours: Vec<[u64; 3]>,
    quiet: Option<StoredQuiet>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Comparison")]
struct StoredComparison {
    until: u64,
    seconds: u64,
    actual: u64,
    usual: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredQuiet {
    since: u64,
    #[serde(with = "StoredComparison")]
    found: Comparison,
    calm: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredDeletions {
    name: String,
    /// The week, its peak and the measured seconds.
    weeks: Vec<[u64; 3]>,
    warning: Option<StoredWarning>,
}

#[derive(Serialize, Deserialize)]
struct StoredWarning {
    since: u64,
    until: u64,
    actual: u64,
    usual: u64,
}

pub fn encode(learned: &Learned, settings: &Settings) -> Vec<u8> {
    let deliveries = learned.deliveries.iter().map(|(name, baseline)| {
        let hours = baseline.hours().iter().map(|(hour, it)| [*hour, it.count, it.seconds]);
        let quiet =
            baseline.quiet().map(|Quiet { since, found, calm }| StoredQuiet { since, found, calm });
        (name.clone(), StoredDeliveries { hours: hours.collect(), quiet })
    });
    let deletions = learned.deletions.iter().map(|(id, (name, baseline))| {
        let weeks = baseline.weeks().iter().map(|(week, it)| [*week, it.peak, it.seconds]);
        let warning = baseline.warning().map(|MassDeletion { since, until, actual, usual }| {
            StoredWarning { since, until, actual, usual }
        });
        (*id, StoredDeletions { name: name.clone(), weeks: weeks.collect(), warning })
    });
    let stored = Stored {
        time_zone: settings.zone_name().to_owned(),
        deliveries: deliveries.collect(),
        deletions: deletions.collect(),
    };
    serde_json::to_vec(&stored).expect("its keys are texts and numbers")
}

/// Hours that were learned in another time zone are moved to the present one.
pub fn decode(text: &[u8], settings: &Settings, now: u64) -> serde_json::Result<Learned> {
    let stored: Stored =
        serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text))?;
    let present = settings.hour(now);
    let former = TimeZone::get(&stored.time_zone).map_or(present, |zone| local_hour(&zone, now));
    let deliveries = stored.deliveries.into_iter().map(|(name, stored)| {
        let hours = stored.hours.into_iter().map(|[hour, count, seconds]| {
            (hour.saturating_add(present).saturating_sub(former), Hour { count, seconds })
        });
        let quiet =
            stored.quiet.map(|StoredQuiet { since, found, calm }| Quiet { since, found, calm });
        (name, Deliveries::resume(hours.collect(), quiet))
    });
    let deletions = stored.deletions.into_iter().map(|(id, stored)| {
        let weeks =
            stored.weeks.into_iter().map(|[week, peak, seconds]| (week, Week { peak, seconds }));
        let warning = stored.warning.map(|StoredWarning { since, until, actual, usual }| {
            MassDeletion { since, until, actual, usual }
        });
        let warning = warning.filter(|warning| warning.lasts(now));
        (id, (stored.name, Deletions::resume(weeks.collect(), warning)))
    });
    Ok(Learned {
        deliveries: deliveries.collect(),
        deletions: deletions.collect(),
        ..Learned::default()
    })
}

/// A corrupt file gives [`io::ErrorKind::InvalidData`].
pub fn load(path: &Path, settings: &Settings) -> io::Result<Learned> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Learned::default()),
        text => decode(&text?, settings, now_ms() / 1_000)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

pub fn save(path: &Path, text: &[u8]) -> io::Result<()> {
    files::replace(path, text, Access::mode(0o600))
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const TEXT: &str = concat!(
        r#"{"time_zone":"UTC","deliveries":{"":{"hours":[[1000,7,3600]],"quiet":{"since":1,"#,
        r#""found":{"until":2,"seconds":3,"actual":4,"usual":5},"calm":6}}},"deletions":{"16":"#,
        r#"{"name":"DB1","weeks":[[9,8,7]],"warning":{"since":1,"until":2,"actual":3,"usual":4}}}}"#
    );

    #[test]
    fn a_file_is_read_back_and_follows_a_new_time_zone() {
        let utc = Settings::default();
        let learned = decode(TEXT.as_bytes(), &utc, 60).unwrap();
        assert_eq!(encode(&learned, &utc), TEXT.as_bytes());
        let tokyo = toml::from_str("time_zone = 'Asia/Tokyo'").unwrap();
        let moved = decode(TEXT.as_bytes(), &tokyo, 1_800_000_000).unwrap();
        assert!(moved.deletion_findings().is_empty(), "the warning has expired");
        assert!(moved.deliveries[""].hours().keys().eq(&[1_009]));
    }

    #[test]
    fn a_torn_file_is_rejected_and_extreme_numbers_do_no_harm() {
        let settings = Settings::default();
        for length in 0..TEXT.len() {
            assert!(decode(&TEXT.as_bytes()[..length], &settings, 0).is_err());
        }
        let extreme = TEXT.replace(['2', '3', '4', '5', '8'], "x").replace("x600", "3600");
        let extreme = extreme.replace('x', &u64::MAX.to_string());
        let learned = decode(extreme.as_bytes(), &settings, u64::MAX).unwrap();
        assert_eq!((learned.quiet_findings().len(), learned.deletion_findings().len()), (1, 1));
    }
}
