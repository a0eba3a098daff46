//! Rights of a session: which namespaces it may connect to, and which rooms it may read and write. Membership belongs
//! to the user, but rights belong to the session. So a session gets those rooms of its user that its own rights cover.

use std::sync::Arc;

use moim_raft::command::normalize_name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::protocol::RequiredRight;

/// Glob patterns for names. `*` stands for any number of characters, or none.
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

/// Rights as a token or the backend names them. `None` stands for a field that is missing.
#[derive(Clone, Copy, Debug)]
pub struct ClaimedRights<'a> {
    pub namespaces: Option<&'a Value>,
    pub rooms: Option<&'a Value>,
    pub read: Option<&'a Value>,
}

impl Rights {
    /// Returns the rights with these patterns, each of them a JSON array. A field that is missing keeps the patterns of
    /// `self`.
    ///
    /// # Errors
    /// Names the value that is no array of patterns.
    pub fn with_claimed_patterns(
        self: &Arc<Self>,
        ClaimedRights { namespaces, rooms, read }: ClaimedRights<'_>,
    ) -> Result<Arc<Self>, &'static str> {
        if namespaces.is_none() && rooms.is_none() && read.is_none() {
            return Ok(self.clone());
        }
        let claimed = |claim: Option<&Value>, otherwise: &GlobPatterns, wrong| match claim {
            Some(patterns) => GlobPatterns::read(patterns).ok_or(wrong),
            None => Ok(otherwise.clone()),
        };
        Ok(Arc::new(Self {
            namespaces: claimed(namespaces, &self.namespaces, "namespaces is no array of patterns")?,
            rooms: claimed(rooms, &self.rooms, "rooms is no array of patterns")?,
            read: claimed(read, &self.read, "read is no array of patterns")?,
        }))
    }

    pub fn may_read(&self, room: &str) -> bool {
        self.rooms.matches(room) || self.read.matches(room)
    }

    pub fn may_write(&self, room: &str) -> bool {
        self.rooms.matches(room)
    }

    /// True if a client may begin a direct conversation with this user.
    pub fn may_start_direct_chat(&self, user: &str) -> bool {
        self.may_write(&format!("@{user}"))
    }

    /// True if the session has this right in the room.
    pub fn allows_in_room(&self, right: RequiredRight, room: &str) -> bool {
        match right {
            RequiredRight::None => true,
            RequiredRight::Read => self.may_read(room),
            RequiredRight::Write => self.may_write(room),
        }
    }
}

impl GlobPatterns {
    pub fn new(patterns: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(patterns.into_iter().map(Into::into).map(|pattern| normalize_name(&pattern).unwrap_or(pattern)).collect())
    }

    /// Parses an array of strings; `None` for any other JSON. `null` is an empty array, as Go writes it.
    pub fn read(json: &Value) -> Option<Self> {
        if json.is_null() {
            return Some(Self::default());
        }
        json.as_array()?.iter().map(Value::as_str).collect::<Option<Vec<&str>>>().map(Self::new)
    }

    pub fn matches(&self, name: &str) -> bool {
        // Rooms of earlier versions may have another form of the name that the pattern is for.
        let normalized = normalize_name(name);
        let name = normalized.as_deref().unwrap_or(name);
        self.0.iter().any(|pattern| glob_matches(pattern, name))
    }
}

fn glob_matches(pattern: &str, name: &str) -> bool {
    let Some((begin, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(begin) else { return false };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    // Each part is matched at its first occurrence, which leaves most of the name for the parts after it.
    for part in middle.split('*') {
        let Some((_, behind)) = name.split_once(part) else { return false };
        name = behind;
    }
    name.ends_with(end)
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
    fn read_only_rooms_are_not_writable() {
        let rights = Rights {
            namespaces: GlobPatterns::new(["*"]),
            rooms: GlobPatterns::new(["team-*"]),
            read: GlobPatterns::new(["news", "team-1"]),
        };
        let right =
            |event| crate::protocol::EventKind::classify(event, false, &["cursor".into()]).unwrap().spec().right;
        for event in ["join", "leave", "history", "users", "read"] {
            let may = ["team-1", "news", "other"].map(|room| rights.allows_in_room(right(event), room));
            assert_eq!(may, [true, true, false], "{event}");
        }
        for event in ["message", "edit", "delete", "react", "typing", "cursor"] {
            let may = ["team-1", "news", "other"].map(|room| rights.allows_in_room(right(event), room));
            assert_eq!(may, [true, false, false], "{event}");
        }
    }
}
