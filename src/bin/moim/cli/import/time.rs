//! Reads the times of exported messages.

use chrono::{DateTime, FixedOffset};

/// Converts the JSON of a time to microseconds since 1970. A date without a time zone is refused, because it is ambiguous.
pub fn parse_micros(json: &str) -> Result<u64, String> {
    let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    epoch_micros(text.trim()).or_else(|| date_micros(text.trim())).ok_or_else(|| {
        format!(
            "{json:.60} is no time; write one with its time zone, such as \"2024-05-01T09:30:00Z\", or seconds or \
             milliseconds since 1970"
        )
    })
}

/// The size of a number shows its unit, because each range covers the years 1973 to 5138. An `f64` is exact to the
/// microsecond for the times of this century.
fn epoch_micros(text: &str) -> Option<u64> {
    let number: f64 = text.parse().ok()?;
    let micros = match number {
        1e8..1e11 => number * 1e6,
        1e11..1e14 => number * 1e3,
        1e14..1e17 => number,
        _ => return None,
    };
    Some(micros.round() as u64)
}

fn date_micros(text: &str) -> Option<u64> {
    // PostgreSQL writes an offset without its minutes.
    let date = text.parse::<DateTime<FixedOffset>>().or_else(|_| DateTime::parse_from_str(text, "%F %T%.f%#z"));
    date.ok()?.timestamp_micros().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_forms_give_the_same_time() {
        for json in [
            "1512085950.123",
            "1512085950123",
            "1.512085950123e12",
            "1512085950123000",
            r#""1512085950123""#,
            r#""2017-11-30T23:52:30.123Z""#,
            r#""2017-12-01T08:52:30.123+09:00""#,
            r#""2017-12-01T08:52:30.123+0900""#,
            r#""2017-11-30 23:52:30.123+00""#,
            r#""2017-11-30 23:52:30.123 UTC""#,
        ] {
            assert_eq!(parse_micros(json), Ok(1_512_085_950_123_000), "{json}");
        }
        assert_eq!(parse_micros(r#""1512085950.000216""#), Ok(1_512_085_950_000_216));
    }

    #[test]
    fn ambiguous_time_is_refused() {
        for json in [r#""2017-11-30 23:52:30""#, r#""01/02/2024""#, r#""NaN""#, "20240102", "-1", "0", "1e30", "{}"] {
            assert!(parse_micros(json).is_err(), "{json}");
        }
    }
}
