//! The value of `--time-zone`: a zone of the IANA database, or a fixed offset.

use std::str::FromStr;

use chrono::{Datelike, NaiveDateTime, NaiveTime, Timelike};
use tz::{DateTime, TimeZoneRef, datetime::FoundDateTimeKind};

#[derive(Clone, Copy, PartialEq)]
pub enum TimeZone {
    Named(&'static TimeZoneRef<'static>),
    /// Seconds ahead of UTC.
    Fixed(i64),
}

impl TimeZone {
    /// Converts a local time to microseconds since 1970. There is no result if the clocks skipped that time, and there
    /// are two, earliest first, if they were set back over it.
    pub fn instants(self, local: NaiveDateTime) -> Vec<i64> {
        let offsets = match self {
            Self::Named(zone) => utc_offsets(zone, local),
            Self::Fixed(offset) => vec![offset],
        };
        offsets.into_iter().map(|offset| local.and_utc().timestamp_micros() - offset * 1_000_000).collect()
    }
}

/// The offsets, in seconds, with which a zone's clocks showed this time.
fn utc_offsets(zone: &TimeZoneRef, local: NaiveDateTime) -> Vec<i64> {
    let [month, day, hour, minute, second] =
        [local.month(), local.day(), local.hour(), local.minute(), local.second()].map(|field| field as u8);
    let nanosecond = 0;
    let found = DateTime::find(local.year(), month, day, hour, minute, second, nanosecond, *zone).unwrap_or_default();
    let offset = |kind| match kind {
        FoundDateTimeKind::Normal(time) => Some(time.local_time_type().ut_offset().into()),
        FoundDateTimeKind::Skipped { .. } => None,
    };
    found.into_inner().into_iter().filter_map(offset).collect()
}

impl FromStr for TimeZone {
    type Err = &'static str;

    /// POSIX rules are not accepted, because `UTC+9` is nine hours behind UTC there.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let zone = match text.split_at_checked(1) {
            Some(("+", offset)) => parse_offset(offset).map(Self::Fixed),
            Some(("-", offset)) => parse_offset(offset).map(|seconds| Self::Fixed(-seconds)),
            _ => tzdb_data::find_tz(text.as_bytes()).map(Self::Named),
        };
        zone.ok_or("expected UTC, an IANA name such as Europe/Berlin, or an offset such as +09:00")
    }
}

/// Parses `09`, `0930` or `09:30` as seconds. Each field needs two digits, so that `130` is not mistaken for 13 hours.
fn parse_offset(text: &str) -> Option<i64> {
    if text.split(':').any(|field| field.is_empty() || !field.len().is_multiple_of(2)) {
        return None;
    }
    let time = NaiveTime::parse_from_str(&format!("{:0<6}", text.replace(':', "")), "%H%M%S").ok()?;
    Some(time.num_seconds_from_midnight().into())
}
