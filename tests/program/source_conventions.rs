//! Conventions of the source, each with the one module that implements it. New code that goes its own way fails a test here,
//! or a rule in `.clippy.toml`. That file restricts the wall clock, semaphores, and syncs of a whole file system.
//!
//! | convention | implemented in | also tested in |
//! | --- | --- | --- |
//! | An irreversible step needs proof | `src/docs/develop/design.md` names each such step and its evidence | `raft/tests/state/invariants/trimming.rs`, `tests/clients/clocks.test.mjs` |
//! | Each address has a quota of what unauthenticated clients can use up | `limits::address_quota` | `tests/clients/small.test.mjs` |
//! | Text that is not understood is refused | `auth::claims`, `auth::rights` | `src/auth/tests.rs` |
//! | A right ends with its source | `auth::operators`, `chat::request::token_renewal` | `tests/node/admin_access.rs` |
//! | Files that people write have one reader | `moim_raft::user_file` | `tests/program/user_file_formats.rs` |
//! | A signal that is hidden in a packet has one module | `workarounds` | its unit tests |
//! | Code asks for a level by the name of a feature | `moim_raft::level` | `raft/tests/cluster/mixed_versions.rs` |

use std::{fs, path::Path};

use super::layers::for_each_source_file;

/// Files that refuse a client permanently. A stock client does not reconnect by itself after that. Clippy cannot check
/// this, because the refusals are variants of an enum.
const PERMANENT_REFUSAL_FILES: [&str; 7] = [
    "src/workers/connect.rs",
    "src/chat/connect.rs",
    "src/chat/connect/admission.rs",
    "src/chat/connect/authenticate.rs",
    "src/chat/connect/identity.rs",
    "src/session/namespace_registration.rs",
    "src/chat/connect/denial.rs",
];

/// Expressions that compare levels without `cluster_supports`, with the reason.
const ALLOWED_LEVEL_COMPARISONS: [(&str, &str); 4] = [
    ("cluster.level >= Some(level::DEPLOY_MARKS)", "the command line has only the number from the admin port"),
    ("status.level.max(known_to_all) >= Some(level::IMPORT_IDS)", "a command has only the cluster's status"),
    ("former_max_level < Some(level::KNOWN.max)", "compares two programs, and asks for no feature"),
    ("(level::BASE..=level).rev()", "lists the directories of golden files"),
];

/// Returns the files that contain one of `patterns` outside of their tests and comments, and whose path does not begin with one of
/// `allowed`. Panics if a pattern or an allowed path matches nothing, because a rename would otherwise switch the check off.
fn files_with_banned_patterns(patterns: &[&str], allowed: &[&str]) -> Vec<String> {
    let mut matches = Vec::new();
    for root in ["src", "raft/src"] {
        for_each_source_file(Path::new(root), &mut |path, text| {
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let lines = || code.lines().filter(|line| !line.trim_start().starts_with("//"));
            let present = patterns.iter().filter(|pattern| lines().any(|line| line.contains(**pattern)));
            matches.extend(present.map(|pattern| (path.to_string_lossy().into_owned(), *pattern)));
        });
    }
    for pattern in patterns {
        assert!(matches.iter().any(|(_, matched)| matched == pattern), "no file contains {pattern}");
    }
    for allowed in allowed {
        assert!(matches.iter().any(|(path, _)| path.starts_with(allowed)), "{allowed} contains none of {patterns:?}");
    }
    let paths = matches.into_iter().map(|(path, _)| path);
    paths.filter(|path| !allowed.iter().any(|allowed| path.starts_with(allowed))).collect()
}

#[test]
fn few_files_refuse_a_client_permanently() {
    let refusals = [
        "ConnectRefusal::Unauthorized(",
        "ConnectRefusal::Banned(",
        "ConnectRefusal::NotAdmitted(",
        "ConnectRefusal::InvalidNamespace",
    ];
    assert_eq!(
        files_with_banned_patterns(&refusals, &PERMANENT_REFUSAL_FILES),
        [""; 0],
        "see src/docs/develop/design.md"
    );
}

#[test]
fn magic_strings_appear_only_in_their_workaround_module() {
    for (signal, module) in [
        (r#"{{\"sid\":"#, "connect_reply"),
        (r#""\" ]""#, "recovery_offset"),
        (r#"= " ]""#, "preframed_events"),
        ("moim:last", "flush_marker"),
        (r"\u{7f}", "event_name_escapes"),
    ] {
        assert_eq!(
            files_with_banned_patterns(&[signal], &[&format!("src/workarounds/{module}.rs")]),
            [""; 0],
            "{signal}"
        );
    }
}

#[test]
fn each_workaround_module_is_listed_in_the_docs() {
    let table = fs::read_to_string("src/workarounds.rs").unwrap();
    for entry in fs::read_dir("src/workarounds").unwrap() {
        let module = entry.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned();
        assert!(table.contains(&format!("//! | `{module}` |")), "{module}");
    }
}

#[test]
fn feature_levels_are_compared_only_through_supports() {
    let allowed = ["raft/src/state.rs", "raft/src/propose.rs", "raft/src/level.rs", "raft/src/net/local.rs"];
    assert_eq!(files_with_banned_patterns(&[">= feature"], &allowed), [""; 0]);
    for root in ["src", "raft/src"] {
        for_each_source_file(Path::new(root), &mut |path, text| {
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let text = ALLOWED_LEVEL_COMPARISONS.iter().fold(text.to_owned(), |text, (code, _)| text.replace(code, ""));
            let compares = compares_levels(&text);
            let is_allowed = allowed.iter().any(|allowed| path.starts_with(allowed));
            assert!(!compares || is_allowed, "{}: write cluster_supports(level::FEATURE)", path.display());
        });
    }
}

#[test]
fn level_check_finds_comparisons_and_ranges() {
    for code in [
        "now >= level::EDITS",
        "now < Some(moim_raft::level::EDITS)",
        "crate::level::EDITS <= now",
        "(level::EDITS..).contains(&now)",
        "matches!(now, ..=level::EDITS)",
        "store.proposal_level() > 5",
    ] {
        assert!(compares_levels(code), "{code}");
    }
    assert!(!compares_levels("Edit => level::EDITS, _ if state.cluster_supports(level::EDITS) => 1"));
}

/// True if a named level is an operand of a comparison, or a bound of a range.
fn compares_levels(code: &str) -> bool {
    let code = code.replace("moim_raft::", "").replace("crate::", "").replace("Some(", "");
    let operators = [" < ", " <= ", " > ", " >= ", "..", "..="];
    let mut levels = code.match_indices("level::").chain(code.match_indices("proposal_level()"));
    levels.any(|(at, matched)| {
        let after = code[at + matched.len()..].trim_start_matches(|c: char| c.is_alphanumeric() || "_)".contains(c));
        operators.iter().any(|operator| code[..at].ends_with(operator) || after.starts_with(operator))
    })
}
