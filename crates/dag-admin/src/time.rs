//! Points in time as `dagctl` shows them.

/// Milliseconds since 1970 as people write a moment; none for none.
pub fn time(millis: u64) -> Option<String> {
    let moment = jiff::Timestamp::from_millisecond(i64::try_from(millis).ok()?).ok()?;
    (millis > 0).then(|| format!("{moment:.0}"))
}

/// The same with tenths of a second.
pub fn moment(millis: u64) -> Option<String> {
    let moment = jiff::Timestamp::from_millisecond(i64::try_from(millis).ok()?).ok()?;
    (millis > 0).then(|| format!("{moment:.1}"))
}

/// A time from the API, unless it is out of range.
pub fn timestamp(time: dag_client::Timestamp) -> Option<jiff::Timestamp> {
    jiff::Timestamp::new(time.seconds, time.nanos).ok()
}
