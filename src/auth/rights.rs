//! A session's rights: which namespaces it may connect to, and which rooms it may read and write. Membership belongs to
//! the user but rights belong to the session, so a session receives only those of its user's rooms that its rights
//! cover.

use std::sync::Arc;

use moim_raft::{
    access::{AccessFacts, Action, Right, RoomKind, TokenRights},
    command::normalize_name,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The claim that makes a token read-only. The prefix avoids clashes with a login service's existing claims.
pub const READ_ONLY_CLAIM: &str = "moim_readonly";
/// Marks a token as read-only, by being the only pattern in [`Rights::rooms`]. It matches no name. An empty list would
/// still allow writing in rooms that need no pattern, and a new field would break code that constructs [`Rights`].
const DENY_ALL_PATTERN: &str = "\0deny";
/// First character of a *user pattern*, which names the users that a client may start a conversation with.
pub(crate) const USER_PATTERN_PREFIX: char = '@';

/// Glob patterns for names. `*` matches zero or more characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobPatterns(Vec<String>);

/// Rights that a token grants. The configuration supplies each right that the token does not claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    pub namespaces: GlobPatterns,
    /// Rooms to read and write.
    pub rooms: GlobPatterns,
    /// Rooms to read.
    pub read: GlobPatterns,
}

/// Rights as a token or the backend claims them. `None` means that the field is missing.
#[derive(Clone, Copy, Debug)]
pub struct ClaimedRights<'a> {
    pub namespaces: Option<&'a Value>,
    pub rooms: Option<&'a Value>,
    pub read: Option<&'a Value>,
}

impl Rights {
    /// Returns these rights with the claimed patterns, each a JSON array. Missing fields keep the patterns of `self`.
    ///
    /// # Errors
    /// Names the value that is not an array of patterns.
    pub fn with_claimed_patterns(
        self: &Arc<Self>,
        ClaimedRights { namespaces, rooms, read }: ClaimedRights<'_>,
    ) -> Result<Arc<Self>, &'static str> {
        if namespaces.is_none() && rooms.is_none() && read.is_none() {
            return Ok(self.clone());
        }
        let claimed = |claim: Option<&Value>, default: &GlobPatterns, error| match claim {
            Some(patterns) => GlobPatterns::read(patterns).ok_or(error),
            None => Ok(default.clone()),
        };
        Ok(Arc::new(Self {
            namespaces: claimed(namespaces, &self.namespaces, "namespaces is no array of patterns")?,
            rooms: claimed(rooms, &self.rooms, "rooms is no array of patterns")?,
            read: claimed(read, &self.read, "read is no array of patterns")?,
        }))
    }

    /// Applies the value of [`READ_ONLY_CLAIM`]. It may be a string, because some login services write all claims as
    /// text.
    ///
    /// # Errors
    /// If the value is neither true nor false.
    pub(super) fn with_read_only_claim(self: Arc<Self>, claim: Option<&Value>) -> Result<Arc<Self>, &'static str> {
        let lowercase_json = claim.unwrap_or(&Value::Null).to_string().to_ascii_lowercase();
        match lowercase_json.trim_matches('"') {
            "null" | "false" | "0" => Ok(self),
            "true" | "1" => Ok(Arc::new(Self {
                namespaces: self.namespaces.clone(),
                rooms: GlobPatterns::new([DENY_ALL_PATTERN]),
                read: GlobPatterns::new(self.rooms.0.iter().chain(&self.read.0)),
            })),
            _ => Err("moim_readonly is neither true nor false"),
        }
    }

    /// True if the token may not write anywhere.
    pub fn is_read_only(&self) -> bool {
        self.rooms.0 == [DENY_ALL_PATTERN]
    }

    /// Returns what this token allows in a room, as input for the access rule.
    pub fn in_room(&self, room: &str) -> TokenRights {
        self.token_rights(|patterns| patterns.matches(room))
    }

    /// Like [`Rights::in_room`], but ignores the token's user patterns.
    pub(crate) fn without_user_patterns(&self, room: &str) -> TokenRights {
        self.token_rights(|patterns| patterns.matches_among(room, |pattern| !pattern.starts_with(USER_PATTERN_PREFIX)))
    }

    fn token_rights(&self, covers: impl Fn(&GlobPatterns) -> bool) -> TokenRights {
        let listed = if covers(&self.rooms) {
            Right::Write
        } else if covers(&self.read) {
            Right::Read
        } else {
            Right::None
        };
        TokenRights { listed, is_read_only: self.is_read_only() }
    }

    /// True if the token alone permits this action in an ordinary room.
    pub fn allows(&self, action: Action, room: &str) -> bool {
        AccessFacts::of_token(self.in_room(room)).has_right(action)
    }

    pub fn may_read(&self, room: &str) -> bool {
        self.allows(Action::Read, room)
    }

    pub fn may_write(&self, room: &str) -> bool {
        self.allows(Action::Write, room)
    }

    pub fn may_start_direct_chat(&self, user: &str) -> bool {
        let token = self.in_room(&format!("{USER_PATTERN_PREFIX}{user}"));
        AccessFacts { room: RoomKind::Reserved, ..AccessFacts::of_token(token) }.allows(Action::Contact)
    }
}

impl GlobPatterns {
    pub fn new(patterns: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(patterns.into_iter().map(Into::into).map(|pattern| normalize_name(&pattern).unwrap_or(pattern)).collect())
    }

    /// Parses an array of strings, or returns `None` for other JSON. `null` counts as empty, because Go writes that.
    pub fn read(json: &Value) -> Option<Self> {
        if json.is_null() {
            return Some(Self::default());
        }
        json.as_array()?.iter().map(Value::as_str).collect::<Option<Vec<&str>>>().map(Self::new)
    }

    pub fn matches(&self, name: &str) -> bool {
        self.matches_among(name, |_| true)
    }

    fn matches_among(&self, name: &str, applies: impl Fn(&str) -> bool) -> bool {
        // Rooms created by earlier versions may have a name that is not normalized.
        let normalized = normalize_name(name);
        let name = normalized.as_deref().unwrap_or(name);
        self.0.iter().any(|pattern| applies(pattern) && glob_matches(pattern, name))
    }
}

fn glob_matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, after_first_star)) = pattern.split_once('*') else { return pattern == name };
    let (between_stars, suffix) = after_first_star.rsplit_once('*').unwrap_or(("", after_first_star));
    let Some(mut unmatched) = name.strip_prefix(prefix) else { return false };
    // Match each part at its first occurrence, which leaves as much as possible for the later parts.
    for part in between_stars.split('*') {
        let Some((_, after_part)) = unmatched.split_once(part) else { return false };
        unmatched = after_part;
    }
    unmatched.ends_with(suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_star_matches_any_characters() {
        for (pattern, covered, others) in [
            ("*", &["", "a", "a*b"][..], &[][..]),
            ("", &[""], &["a"]),
            ("lobby", &["lobby"], &["Lobby", "lobby2", "my-lobby", ""]),
            ("team-*", &["team-", "team-a", "team-*"], &["team", "my-team-a"]),
            ("*-a", &["-a", "b-a", "-a-a"], &["a", "-a-"]),
            ("a*a", &["aa", "aba"], &["a", "ab"]),
            ("a*b*c", &["abc", "a-b-b-c", "abcbc"], &["acb", "ac", "abcd"]),
            ("*ab*ab*", &["abab", "-ab-ab-"], &["aba", "ab"]),
            ("a**b", &["ab", "a-b"], &["a"]),
            ("[a-z].?", &["[a-z].?"], &["b.x"]),
            ("*가*", &["가", "나가다"], &["나"]),
        ] {
            let patterns = GlobPatterns::new([pattern]);
            assert!(covered.iter().all(|name| patterns.matches(name)), "{pattern} covers {covered:?}");
            assert!(!others.iter().any(|name| patterns.matches(name)), "{pattern} covers none of {others:?}");
        }
        assert!(!GlobPatterns::default().matches(""));
    }

    #[test]
    fn read_only_claim_keeps_reading_and_survives_serialization() {
        let rights = Arc::new(Rights { rooms: GlobPatterns::new(["team-*"]), ..Rights::default() });
        let claimed = |json: &str| rights.clone().with_read_only_claim(Some(&serde_json::from_str(json).unwrap()));
        for json in ["true", "1", r#""true""#, r#""True""#] {
            let stored: Rights = serde_json::from_value(serde_json::json!(*claimed(json).unwrap())).unwrap();
            assert_eq!(stored.in_room("team-1"), TokenRights { listed: Right::Read, is_read_only: true }, "{json}");
        }
        assert!(["false", "null", "0", r#""false""#].into_iter().all(|json| claimed(json) == Ok(rights.clone())));
        assert!([r#""yes""#, "[]", "2"].into_iter().all(|json| claimed(json).is_err()));
    }

    #[test]
    fn only_a_pattern_that_begins_with_an_at_sign_is_a_user_pattern() {
        let rooms = GlobPatterns::new(["@support", " @sales", "*@b"]);
        let read = GlobPatterns::new(["@*", "*les"]);
        let rights = Rights { rooms, read, ..Rights::default() };
        for (room, expected, why) in [
            ("@support", Right::None, "only user patterns match"),
            ("@sales", Right::Read, "the leading space is normalized away, so only *les is an ordinary pattern"),
            ("@other", Right::None, "only the user pattern @* matches"),
            ("@b", Right::Write, "*@b is an ordinary pattern"),
        ] {
            assert_eq!(rights.without_user_patterns(room).listed, expected, "{room}: {why}");
        }
        assert!(rights.may_start_direct_chat("support"));
        assert!(!rights.may_start_direct_chat("other"), "@* gives only the right to read");
    }

    #[test]
    fn read_only_rooms_are_not_writable() {
        let rights = Rights {
            namespaces: GlobPatterns::new(["*"]),
            rooms: GlobPatterns::new(["team-*"]),
            read: GlobPatterns::new(["news", "team-1"]),
        };
        let action_of = |event| {
            crate::protocol::EventKind::classify(event, false, &["cursor".into()]).unwrap().spec().action.unwrap()
        };
        for event in ["join", "history", "users", "read"] {
            let may = ["team-1", "news", "other"].map(|room| rights.allows(action_of(event), room));
            assert_eq!(may, [true, true, false], "{event}");
        }
        for event in ["message", "edit", "delete", "react", "typing", "cursor"] {
            let may = ["team-1", "news", "other"].map(|room| rights.allows(action_of(event), room));
            assert_eq!(may, [true, false, false], "{event}");
        }
    }
}
