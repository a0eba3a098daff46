//! Enforces the source conventions, each of which has one module that implements it. Code that bypasses one fails a
//! test here or a rule in `.clippy.toml`, which restricts the wall clock, semaphores and syncs of a whole file system.
//!
//! A *level* is a feature level: a feature is used only once every node supports it.
//!
//! - An irreversible step needs evidence. `src/docs/develop/design.md` lists each one, and
//!   `raft/tests/state/invariants/trimming.rs` and `tests/clients/clocks.test.mjs` test this.
//! - Unauthenticated clients have a quota per address: `limits::address_quota`, tested in
//!   `tests/clients/small.test.mjs`.
//! - Text that is not understood is refused: `auth::claims` and `auth::rights`, tested in `src/auth/tests.rs`.
//! - A right ends with its source: `auth::operators` and `chat::request::token_renewal`, tested in
//!   `tests/node/admin_access.rs`.
//! - User-written files have one reader: `moim_raft::user_file`, tested in `tests/program/user_file_formats.rs`.
//! - Each signal hidden in a packet has one module in `workarounds`, with unit tests.
//! - Code names a level by its feature: `moim_raft::level`, tested in `raft/tests/cluster/mixed_versions.rs`.

use std::{fs, path::Path};

use super::layers::for_each_source_file;

/// The files that may refuse a client permanently, after which a stock client does not reconnect. Clippy cannot check
/// this, because the refusals are enum variants.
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
const ALLOWED_LEVEL_COMPARISONS: [(&str, &str); 5] = [
    ("cluster.level >= Some(level::DEPLOY_MARKS)", "the command line has only the number from the admin port"),
    ("status.level.max(known_to_all) >= Some(level::IMPORT_IDS)", "a command has only the cluster's status"),
    ("former_max_level < Some(level::KNOWN.max)", "compares two programs, and asks for no feature"),
    ("level < level::LOOPBACK_ORIGINS", "asks which release has served so far, and for no feature"),
    ("(level::BASE..=level).rev()", "lists the directories of golden files"),
];

/// Returns the files outside `allowed` that contain one of `patterns`, ignoring tests and comments. Panics if a pattern
/// or allowed path matches nothing, because a rename would otherwise disable the check.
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
    for (magic_string, module) in [
        (r#"{{\"sid\":"#, "connect_reply"),
        (r#""\" ]""#, "recovery_offset"),
        (r#"= " ]""#, "preframed_events"),
        ("moim:last", "flush_marker"),
        (r"\u{7f}", "event_name_escapes"),
    ] {
        assert_eq!(
            files_with_banned_patterns(&[magic_string], &[&format!("src/workarounds/{module}.rs")]),
            [""; 0],
            "{magic_string}"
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
            let mut code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
            for (allowed_comparison, _reason) in ALLOWED_LEVEL_COMPARISONS {
                code = code.replace(allowed_comparison, "");
            }
            let compares = compares_levels(&code);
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
    levels.any(|(start, matched)| {
        let before = &code[..start];
        let after = code[start + matched.len()..].trim_start_matches(|c: char| c.is_alphanumeric() || "_)".contains(c));
        operators.iter().any(|operator| before.ends_with(operator) || after.starts_with(operator))
    })
}
