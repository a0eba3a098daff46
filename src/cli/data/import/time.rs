//! Parses the timestamps in an import file. It never guesses a time zone, or the order of day and month.

use chrono::{DateTime, Datelike, FixedOffset, NaiveDateTime};
use clap::Args;

use super::{
    extended_json::{unwrap_date, unwrap_scalar},
    time_zone::TimeZone,
};

/// Unambiguous formats that lack a time zone.
const LOCAL_FORMATS: [&str; 6] = ["%F %T%.f", "%FT%T%.f", "%F %R", "%FT%R", "%Y/%m/%d %T%.f", "%Y/%m/%d %R"];

#[derive(Args, Default, PartialEq)]
pub struct TimeOptions {
    /// Time zone for times without an offset, such as UTC, Europe/Berlin or +09:00
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<TimeZone>,
    /// Format (strftime) for times that do not begin with the year, such as "%d/%m/%Y %H:%M"
    #[arg(long, value_name = "FORMAT", value_parser = parse_format)]
    time_format: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Time {
    /// Microseconds since 1970.
    pub micros: u64,
    /// True if this local time occurred twice because the clocks were set back. `micros` is then the first occurrence.
    pub is_ambiguous: bool,
}

impl TimeOptions {
    /// Parses a JSON number or string, which may be wrapped in MongoDB's Extended JSON.
    pub fn parse(&self, json: &str) -> Result<Time, String> {
        let mongo_date = unwrap_date(json);
        let json = mongo_date.unwrap_or_else(|| unwrap_scalar(json));
        let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
        let time = if mongo_date.is_some()
            && let Ok(millis) = text.parse::<i64>()
        {
            from_micros(millis.saturating_mul(1000))
        } else {
            self.parse_text(text.trim())
        };
        time.map_err(|why| format!("{json:.60} {why}"))
    }

    fn parse_text(&self, text: &str) -> Result<Time, &'static str> {
        if let Some(format) = &self.time_format
            && let Ok(local) = NaiveDateTime::parse_from_str(text, format)
        {
            if (0..100).contains(&local.year()) {
                return Err("has a two-digit year; write %y for it in --time-format");
            }
            return match DateTime::parse_from_str(text, format) {
                Ok(with_offset) => from_micros(with_offset.timestamp_micros()),
                Err(_) => self.apply_time_zone(local),
            };
        }
        if let Some(micros) = epoch_micros(text).or_else(|| date_with_offset_micros(text)) {
            return from_micros(micros);
        }

        let begins_with_year = count_leading_digits(text) == 4;
        match LOCAL_FORMATS.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok()) {
            Some(local) if begins_with_year => self.apply_time_zone(local),
            _ => Err(self.describe_unrecognized(text)),
        }
    }

    fn describe_unrecognized(&self, text: &str) -> &'static str {
        if self.time_format.is_some() {
            return "does not match --time-format, which needs a date and a time of day";
        }
        let leading_digits = count_leading_digits(text);
        match leading_digits {
            1 | 2 if text[leading_digits..].starts_with(['/', '.', '-']) => {
                "does not begin with the year; specify the order of day and month, as in --time-format \
                 \"%d/%m/%Y %H:%M\" or \"%m/%d/%Y %I:%M %p\""
            }
            5 => "is not a valid time; if it is a spreadsheet's serial date, format the column as yyyy-mm-dd hh:mm:ss",
            _ => {
                "is not a valid time; use one such as \"2024-05-01T09:30:00Z\", or seconds or milliseconds since 1970, \
                 or describe it with --time-format"
            }
        }
    }

    fn apply_time_zone(&self, local: NaiveDateTime) -> Result<Time, &'static str> {
        let zone = self.time_zone.as_ref().ok_or("has no time zone; specify one, as in --time-zone UTC")?;
        let instants = zone.instants(local);
        let earliest = instants
            .first()
            .ok_or("does not exist in this time zone, because the clocks were set forward; check --time-zone")?;
        Ok(Time { is_ambiguous: instants.len() > 1, ..from_micros(*earliest)? })
    }
}

/// Rejects a format whose only time zone specifier is `%Z`, because chrono ignores the zone's name.
fn parse_format(format: &str) -> Result<String, &'static str> {
    let has = |specifier| format.split("%%").any(|part| part.contains(specifier));
    if has("%Z") && !["%z", "%:z", "%#z"].into_iter().any(has) {
        return Err(
            "%Z cannot be read, because a name such as CST stands for several zones; export offsets and use %z, \
             or write the name itself in the format and give its offset in --time-zone",
        );
    }
    Ok(format.to_owned())
}

fn count_leading_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn from_micros(micros: i64) -> Result<Time, &'static str> {
    Ok(Time { micros: micros.try_into().map_err(|_| "is before 1970")?, is_ambiguous: false })
}

/// Parses seconds, milliseconds or microseconds since 1970. The magnitude determines the unit, with each range covering
/// the years 1973 to 5138. An `f64` is exact to the microsecond for this century.
fn epoch_micros(text: &str) -> Option<i64> {
    let number: f64 = text.parse().ok()?;
    let micros = match number {
        1e8..1e11 => number * 1e6,
        1e11..1e14 => number * 1e3,
        1e14..1e17 => number,
        _ => return None,
    };
    Some(micros.round() as i64)
}

fn date_with_offset_micros(text: &str) -> Option<i64> {
    // PostgreSQL omits the minutes of an offset.
    let date = text.parse::<DateTime<FixedOffset>>().or_else(|_| DateTime::parse_from_str(text, "%F %T%.f%#z"));
    Some(date.ok()?.timestamp_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAY_1_0930_UTC_MICROS: u64 = 1_714_555_800_000_000;

    fn parse_micros(json: &str) -> Result<u64, String> {
        TimeOptions::default().parse(json).map(|time| time.micros)
    }

    fn parse_in(zone: &str, format: Option<&str>, text: &str) -> Result<Time, String> {
        TimeOptions { time_zone: Some(zone.parse()?), time_format: format.map(str::to_owned) }.parse(text)
    }

    #[test]
    fn time_zone_applies_only_to_times_without_one() {
        for (zone, format, text) in [
            ("utc", None, "2024-05-01 09:30:00"),
            ("Europe/Berlin", None, "2024-05-01T11:30:00.000"),
            ("-05:00", None, "2024/5/1 4:30"),
            ("+09", None, "2024-05-01 18:30"),
            ("america/new_york", None, "2024-05-01 05:30"),
            ("+0530", None, "2024-05-01 15:00"),
            ("Asia/Seoul", None, "2024-05-01T09:30:00Z"),
            ("Asia/Seoul", None, "1714555800"),
            ("Asia/Seoul", Some("%m/%d/%y %I:%M %p"), "5/1/24 6:30 PM"),
            ("Asia/Seoul", Some("%d.%m.%Y %R %z"), "01.05.2024 10:30 +0100"),
            ("UTC", Some("%Y%m%d%H%M"), "202405010930"),
        ] {
            let expected = Time { micros: MAY_1_0930_UTC_MICROS, is_ambiguous: false };
            assert_eq!(parse_in(zone, format, text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn malformed_time_zone_is_refused() {
        for zone in ["UTC+9", "Berlin", "+", "+130", "+1:5", "+09:60", ""] {
            assert!(zone.parse::<TimeZone>().is_err(), "{zone}");
        }
    }

    #[test]
    fn order_of_day_and_month_is_never_guessed() {
        assert!(parse_in("UTC", None, "01/02/24 09:30").unwrap_err().contains("order of day and month"));
    }

    #[test]
    fn formats_match_leniently() {
        for (format, text) in [
            ("%d.%m.%Y %R%z", "01.05.2024 10:30 +01:00"),
            ("%d.%m.%Y %R %:z", "01.05.2024 08:30 \u{2212}0100"),
            ("%d.%m.%Y %R%#z", "01.05.2024 10:30+01"),
            ("%d.%m.%Y %R%#z", "01.05.2024 09:30Z"),
            ("%d.%m.%Y %R %z %Z", "01.05.2024 11:30 +0200 CEST"),
            ("%A, %-d %B %Y %X", "Wed, 1 May 2024 18:30:00"),
            ("%x %r", "5/1/24 6:30:00\u{202f}PM"),
            ("%c", "Wed May  1 18:30:00 2024"),
            ("%v %R %%z", "1-May-2024 18:30 %z"),
            ("[%+]", "[2024-05-01T10:30:00+01:00]"),
            ("@%s", "@1714555800"),
        ] {
            assert_eq!(parse_in("Asia/Seoul", Some(format), text).map(|time| time.micros), Ok(MAY_1_0930_UTC_MICROS));
        }
    }

    #[test]
    fn time_of_day_is_never_guessed() {
        for (format, text) in [("%D", "5/1/24"), ("%D %H", "5/1/24 6"), ("%D %-I:%M", "5/1/24 6:30")] {
            assert!(parse_in("UTC", Some(format), text).is_err(), "{format}");
        }
    }

    #[test]
    fn conflicting_fields_are_refused() {
        for (format, time) in [("%R:%s", "09:30:15"), ("%R:%M", "09:30:15"), ("%R %p", "18:30 AM")] {
            assert!(parse_in("UTC", Some(&format!("%D {format}")), &format!("5/1/24 {time}")).is_err(), "{format}");
        }
    }

    /// A message without an id is identified by its time, so changing this would make a repeated import store it twice.
    #[test]
    fn percent_f_counts_nanoseconds() {
        let time = parse_in("UTC", Some("%D %T.%f"), "5/1/24 09:30:00.123000").unwrap();
        assert_eq!(time.micros, MAY_1_0930_UTC_MICROS + 123, "123000 ns, not 0.123 s");
    }

    #[test]
    fn skipped_hour_is_refused_and_repeated_hour_is_marked() {
        assert!(parse_in("Europe/Berlin", None, "2024-03-31 02:30").unwrap_err().contains("does not exist"));
        let micros = parse_micros("2024-10-27T02:30:00+02:00").unwrap();
        assert_eq!(parse_in("Europe/Berlin", None, "2024-10-27 02:30"), Ok(Time { micros, is_ambiguous: true }));
    }

    #[test]
    fn usual_forms_give_the_same_time() {
        for json in [
            "1512085950.123",
            "1512085950123",
            "1.512085950123e12",
            "1512085950123000",
            r#""1512085950123""#,
            r#""2017-11-30T23:52:30.123Z""#,
            r#""2017-11-30T23:52:30.123000000001Z""#,
            r#""2017-12-01T08:52:30.123+09:00""#,
            r#""2017-12-01T08:52:30.123+0900""#,
            r#""2017-11-30 23:52:30.123+00""#,
            r#""2017-11-30 23:52:30.123 UTC""#,
            r#"{"$date":"2017-11-30T23:52:30.123Z"}"#,
            r#"{"$date":{"$numberLong":"1512085950123"}}"#,
            r#"{"$date":1512085950123}"#,
            r#"{"$numberLong":"1512085950123"}"#,
        ] {
            assert_eq!(parse_micros(json), Ok(1_512_085_950_123_000), "{json}");
        }
        assert_eq!(parse_micros(r#""1512085950.000216""#), Ok(1_512_085_950_000_216));
    }

    #[test]
    fn time_without_a_zone_or_a_plausible_value_is_refused() {
        for json in [r#""2017-11-30 23:52:30""#, r#""01/02/2024""#, r#""NaN""#, "20240102", "-1", "0", "1e30", "{}"] {
            assert!(parse_micros(json).is_err(), "{json}");
        }
    }
}
