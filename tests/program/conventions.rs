//! Rules for everything at the door, each with the one place that follows it. A new place that goes its own way fails a test.
//!
//! | rule | place | also tested in |
//! | --- | --- | --- |
//! | Nothing final on one sign | the table in `src/lib.rs` names each step without a way back, and its evidence | `raft/tests/state/promises/trimming.rs`, `tests/clients/clocks.test.mjs` |
//! | Strangers share what they can use up | `limits::shares` | `tests/clients/small.test.mjs` |
//! | Text that is not understood is refused | `auth::claims`, `auth::rights` | `src/auth/tests.rs` |
//! | A right ends with its source | `auth::operators`, `chat::token` | `tests/node/admin_access.rs` |
//! | Files of people have one reader | `moim_raft::user_file` | `tests/program/user_files.rs` |

use std::path::Path;

use super::layers::each_file;

/// Files that refuse a client for good. A stock client does not come back by itself after that.
const REFUSE_FOR_GOOD: [&str; 5] = [
    "src/chat/connect.rs",
    "src/chat/connect/register.rs",
    "src/chat/identify.rs",
    "src/chat/team/call.rs",
    "src/chat/who.rs",
];

/// Pools that do not go through `limits::shares`, with the reason.
const OWN_POOLS: [(&str, &str); 6] = [
    ("src/limits/capacity.rs", "`Places` bounds the connections of each address"),
    ("src/observe/events", "only operators read events"),
    ("src/chat/seat.rs", "each seat has its own"),
    ("raft/src/disk/wal.rs", "the node alone writes its log"),
    ("raft/src/net/rpc/link.rs", "a link belongs to a node of the cluster"),
    ("raft/src/net/listener.rs", "a silent connection to the peer port gives way after seconds"),
];

/// Files that read the wall clock, with the reason. A wall clock may be wrong for a moment, so nothing else depends on it.
const WALL_CLOCKS: [(&str, &str); 8] = [
    ("raft/src/cluster/clock.rs", "compares it with those of the other nodes"),
    ("raft/src/cluster/formation.rs", "tells it to the other nodes"),
    ("raft/src/backup", "dates a backup"),
    ("src/auth/mod.rs", "is the second witness for the time of a token"),
    ("src/bin", "shows times to people, and makes tokens"),
    ("src/node/upgrade/predecessor.rs", "measures the silence of an upgrade, which is only shown"),
    ("src/observe/events", "dates an event"),
    ("src/tls/expiry.rs", "warns of a certificate that ends soon"),
];

/// Returns the files that contain one of `signs` outside of their tests, and do not begin with one of `known`.
fn others_with(signs: &[&str], known: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for root in ["src", "raft/src"] {
        each_file(Path::new(root), &mut |path, text| {
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let path = path.to_string_lossy();
            if signs.iter().any(|sign| text.contains(sign)) && !known.iter().any(|known| path.starts_with(known)) {
                found.push(path.into_owned());
            }
        });
    }
    found
}

#[test]
fn a_client_is_refused_for_good_in_few_places() {
    let signs = ["Final::Unauthorized(", "Final::Banned(", "Final::NotAdmitted(", "Final::InvalidNamespace"];
    assert_eq!(
        others_with(&signs, &REFUSE_FOR_GOOD),
        [""; 0],
        "see the table of steps without a way back in src/lib.rs"
    );
}

#[test]
fn what_strangers_can_use_up_is_shared() {
    let known = OWN_POOLS.map(|(path, _)| path);
    assert_eq!(others_with(&["Semaphore::new("], &known), [""; 0], "take places from limits::shares, or say why not");
}

#[test]
fn nothing_depends_on_one_wall_clock() {
    let known = WALL_CLOCKS.map(|(path, _)| path);
    let found = others_with(&["SystemTime::now()", "wall_clock()", "auth::now()"], &known);
    assert_eq!(found, [""; 0], "use Store::time, or say why not");
}
