//! Orders a user's tokens, so that an older one cannot restore an outdated profile. These times are stored.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::Stamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTimes {
    pub issued: Option<Stamp>,
    pub expires: Stamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenAge {
    Newer,
    Older,
    Unknown,
}

impl TokenTimes {
    /// Compares this token with `stored`. Without times of issue, an earlier expiry proves nothing, because lifetimes
    /// may differ. A token of the same second counts as newer, except in a recovery, which often repeats a token.
    pub(crate) fn age_beside(self, stored: Self, is_recovery: bool) -> TokenAge {
        let by_issue = self.issued.zip(stored.issued).map(|(issued, stored_issued)| issued.cmp(&stored_issued));
        match by_issue.unwrap_or(self.expires.cmp(&stored.expires)) {
            Ordering::Greater => TokenAge::Newer,
            Ordering::Equal if !is_recovery => TokenAge::Newer,
            Ordering::Less if by_issue.is_some() => TokenAge::Older,
            Ordering::Equal | Ordering::Less => TokenAge::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{TokenAge::*, *};

    #[test]
    fn tokens_are_ordered_by_issue_or_else_by_expiry() {
        let token = |issued, expires| TokenTimes { issued, expires };
        let stored = token(Some(20), 100);
        for (candidate, at_login, at_recovery) in [
            (token(Some(10), 900), Older, Older),
            (token(Some(30), 50), Newer, Newer),
            (token(Some(20), 900), Newer, Unknown),
            (token(None, 90), Unknown, Unknown),
            (token(None, 110), Newer, Newer),
        ] {
            let actual = [false, true].map(|is_recovery| candidate.age_beside(stored, is_recovery));
            assert_eq!(actual, [at_login, at_recovery], "{candidate:?}");
        }
    }
}
