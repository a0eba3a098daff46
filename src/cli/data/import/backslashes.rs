//! Detects import files whose backslashes were doubled by PostgreSQL's `COPY` or by `mysql`.
//!
//! The importer reports this but never undoes it, because a correct file can look the same: `"C:\\new"` may be a path,
//! or two lines with a doubled `\n`.

pub const CAUSE: &str = "the backslashes look doubled, as by PostgreSQL's COPY or by mysql without --raw; export JSON \
                         with \"psql -At\" or \"mysql --raw\"";

/// True if the JSON contains `\\"` and only paired backslashes. A doubled `\"` like this ends its string too early.
pub fn has_doubled_quote_escape(json: &str) -> bool {
    runs(json).all(|(length, _)| length % 2 == 0) && runs(json).any(|(length, next)| length % 4 == 2 && next == '"')
}

/// What the backslashes in the objects read so far suggest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backslashes {
    Absent,
    /// Every backslash so far could be the result of doubling.
    Doubled {
        first_line: u64,
    },
    /// Some backslash cannot be the result of doubling, so the file is fine.
    Intact,
}

impl Backslashes {
    pub fn observe(&mut self, line: u64, json: &str, is_csv: bool) {
        if *self == Self::Intact {
            return;
        }
        // Valid escapes in a database dump, or in JSON.
        let escapes = if is_csv { "0Nbfnrtv" } else { "/bfnrtu" };
        for (length, next) in runs(json) {
            // The CSV reader added one backslash before each quote when it encoded the row as JSON. Ignore that one.
            let length = if is_csv && next == '"' { length - length % 2 } else { length };
            // Halving the run must leave either pairs of backslashes, or pairs and then one valid escape.
            let is_explained_by_doubling = length % 4 == 0 || (length % 4 == 2 && escapes.contains(next));
            if !is_explained_by_doubling {
                *self = Self::Intact;
            } else if length > 0 && *self == Self::Absent {
                *self = Self::Doubled { first_line: line };
            }
        }
    }
}

/// Yields the length of each run of backslashes, and the character after it.
fn runs(mut rest: &str) -> impl Iterator<Item = (usize, char)> {
    std::iter::from_fn(move || {
        let run = &rest[rest.find('\\')?..];
        rest = run.trim_start_matches('\\');
        Some((run.len() - rest.len(), rest.chars().next()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_suspect_only_if_doubling_explains_all_backslashes() {
        let doubled = Backslashes::Doubled { first_line: 2 };
        for (texts, is_csv, expected) in [
            (["a", r"a\\nb", r"C:\\\\Users"], false, doubled),
            (["a", r"a\\nb", r"a\nb"], false, Backslashes::Intact),
            (["a", r"C:\\Users", r"C:\\new"], false, Backslashes::Intact),
            ([r#"\"a\""#, r"a\\nb", r"\\N"], true, doubled),
            ([r#"\"a\""#, "b", "c"], true, Backslashes::Absent),
        ] {
            let mut seen = Backslashes::Absent;
            (1..).zip(texts).for_each(|(line, text)| seen.observe(line, &format!("\"{text}\""), is_csv));
            assert_eq!(seen, expected, "{texts:?}");
        }
    }
}
