//! The namespaces that a node serves: exact names, and patterns such as `/t/{tenant}/chat`.

use std::collections::BTreeSet;

use matchit::Router;
use moim_raft::command::{NAME_BYTES_MAX, Namespace};

/// A set of namespace names and patterns, matched by the same rules as in socketioxide.
#[derive(Clone, Default)]
pub struct ServedNamespaces {
    names: BTreeSet<String>,
    /// Maps each pattern to its own text.
    patterns: Router<String>,
}

impl ServedNamespaces {
    /// # Errors
    /// If an entry is neither a valid name nor a valid pattern, or two patterns match the same namespaces.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let mut served = Self::default();
        for name in names {
            if !name.starts_with('/') {
                return Err(format!("{name:?} must begin with \"/\""));
            }
            if is_namespace_pattern(name) {
                served.patterns.insert(name, name.to_owned()).map_err(|why| format!("{name}: {why}"))?;
            } else if Namespace::new(name).is_none() {
                return Err(invalid_name_message("a namespace", name));
            } else {
                served.names.insert(name.to_owned());
            }
        }
        Ok(served)
    }

    pub fn contains(&self, ns: &str) -> bool {
        self.names.contains(ns) || self.patterns.at(ns).is_ok()
    }

    /// The pattern that matches this namespace. `None` if it is served under its exact name, or not at all.
    pub fn matching_pattern(&self, ns: &str) -> Option<&str> {
        if self.names.contains(ns) {
            return None;
        }
        Some(self.patterns.at(ns).ok()?.value)
    }
}

pub fn namespace_matches_pattern(pattern: &str, ns: &str) -> bool {
    ServedNamespaces::new([pattern]).is_ok_and(|served| served.contains(ns))
}

pub fn is_namespace_pattern(name: &str) -> bool {
    name.contains('{')
}

/// Describes the rule for room, user and namespace names, and how `name` breaks it.
pub fn invalid_name_message(what: &str, name: &str) -> String {
    let problem = match name.len() {
        0 => "is empty".to_owned(),
        bytes if bytes > NAME_BYTES_MAX => format!("has {bytes}"),
        _ => "has a control character".to_owned(),
    };
    format!("{what} is 1 to {NAME_BYTES_MAX} bytes of UTF-8 without control characters; this one {problem}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_patterns_are_matched_whole() {
        let served = ServedNamespaces::new(["/", "/chat", "/t/{tenant}/chat"]).unwrap();
        for ns in ["/", "/chat", "/t/a/chat"] {
            assert!(served.contains(ns), "{ns}");
        }
        for ns in ["/chats", "/t/a", "/t/a/b/chat", "/t/{tenant}", ""] {
            assert!(!served.contains(ns), "{ns}");
        }
    }

    #[test]
    fn a_namespace_belongs_to_one_pattern_unless_it_is_named() {
        let served = ServedNamespaces::new(["/t/own", "/t/{tenant}", "/{area}/chat"]).unwrap();
        let patterns = ["/t/a", "/t/chat", "/u/chat", "/t/own", "/other"].map(|ns| served.matching_pattern(ns));
        assert_eq!(patterns, [Some("/t/{tenant}"), Some("/t/{tenant}"), Some("/{area}/chat"), None, None]);
    }

    #[test]
    fn invalid_names_and_conflicting_patterns_are_refused() {
        let long = format!("/{}", "x".repeat(NAME_BYTES_MAX));
        for invalid in [&["chat"][..], &["/t/{"], &["/t/{}"], &["/t/{a}", "/t/{b}"], &[&long]] {
            assert!(ServedNamespaces::new(invalid.iter().copied()).is_err(), "{invalid:?}");
        }
    }
}
