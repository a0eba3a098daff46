//! The value of `--time-zone`: a zone of the IANA database, or a fixed offset.

use std::str::FromStr;

use chrono::{NaiveDateTime, NaiveTime, Timelike};
use tz::TimeZoneRef;

const SECONDS_PER_DAY: i64 = 86_400;

#[derive(Clone, Copy, PartialEq)]
pub enum TimeZone {
    Named(&'static TimeZoneRef<'static>),
    /// Seconds ahead of UTC.
    Fixed(i64),
}

impl TimeZone {
    /// The instants at which the zone's clocks showed this time, in microseconds since 1970, earliest first. There are none if
    /// the clocks skipped it, and two if they were set back.
    pub fn instants(self, local: NaiveDateTime) -> Vec<i64> {
        let seconds = local.and_utc().timestamp();
        let nearby = [seconds - SECONDS_PER_DAY, seconds + SECONDS_PER_DAY];
        let mut offsets: Vec<_> = nearby.into_iter().filter_map(|at| self.offset_at(at)).collect();
        offsets.dedup();
        offsets.retain(|&offset| self.offset_at(seconds - offset) == Some(offset));
        offsets.into_iter().map(|offset| local.and_utc().timestamp_micros() - offset * 1_000_000).collect()
    }

    fn offset_at(self, unix_seconds: i64) -> Option<i64> {
        match self {
            Self::Named(zone) => zone.find_local_time_type(unix_seconds).ok().map(|time| time.ut_offset().into()),
            Self::Fixed(offset) => Some(offset),
        }
    }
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

/// Reads `09`, `0930` or `09:30` as seconds. Each field has two digits, so that `130` is not taken for 13 hours.
fn parse_offset(text: &str) -> Option<i64> {
    if text.split(':').any(|field| field.is_empty() || !field.len().is_multiple_of(2)) {
        return None;
    }
    let time = NaiveTime::parse_from_str(&format!("{:0<6}", text.replace(':', "")), "%H%M%S").ok()?;
    Some(time.num_seconds_from_midnight().into())
}
