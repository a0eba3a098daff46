//! Formats the state's keys as text, and lists those that a command changed, for the output of golden scripts.

use std::collections::BTreeMap;

use moim_raft::state::State;

/// Each table's byte, name and key parts: `t` is a zero-terminated text, `n` a number, and `r` the rest of the key.
const TABLE_KEY_LAYOUTS: &[(u8, &str, &str)] = &[
    (0x01, "meta", "t"),
    (0x02, "nodes", "n"),
    (0x10, "sessions", "t"),
    (0x11, "pids", "r"),
    (0x12, "of user", "tt"),
    (0x13, "of node", "nnt"),
    (0x14, "lost", "t"),
    (0x15, "taken", "t"),
    (0x16, "silences", "t"),
    (0x17, "notes", "t"),
    (0x18, "awaited", "t"),
    (0x19, "ends", "t"),
    (0x1a, "returns of", "t"),
    (0x1b, "deploy mark", "t"),
    (0x1c, "user event", "ttn"),
    (0x1d, "user event log", "tt"),
    (0x20, "members", "ttt"),
    (0x21, "left", "ttt"),
    (0x22, "past", "ttn"),
    (0x23, "rooms", "tt"),
    (0x24, "entered", "ttt"),
    (0x25, "dropped", "tt"),
    (0x26, "joined", "tt"),
    (0x27, "silenced", "ttt"),
    (0x28, "granted", "tt"),
    (0x29, "marks", "ttt"),
    (0x2a, "pairs", "ttt"),
    (0x2b, "conversations", "tt"),
    (0x2c, "conversations of", "tt"),
    (0x2d, "blocks", "tt"),
    (0x2e, "returns", "ttt"),
    (0x2f, "conversation user", "ttt"),
    (0x30, "history", "ttn"),
    (0x31, "member events", "ttn"),
    (0x32, "member events of", "tt"),
    (0x33, "changed", "ttn"),
    (0x34, "changes", "ttn"),
    (0x35, "changes of", "tt"),
    (0x36, "deletions", "ttn"),
    (0x37, "trimmed authors", "ttn"),
    (0x38, "deleted member event", "tt"),
    (0x40, "mids", "tr"),
    (0x41, "mid order", "tn"),
    (0x42, "mids of", "t"),
    (0x50, "present", "tt"),
    (0x51, "profiles", "tt"),
    (0x52, "presence change", "tt"),
    (0x53, "presence index", "tnt"),
    (0x54, "user namespace", "tt"),
    (0x55, "presence since", "tt"),
    (0x60, "bans", "t"),
    (0x61, "ban ends", "nt"),
];

const SID_AND_PID_PADDING: [char; 2] = ['_', '\0'];

/// Formats a key as its table and parts. The namespace is omitted, because it is always the same.
pub fn format_state_key(key: &[u8]) -> String {
    let (table, mut rest) = key.split_first().expect("a table");
    let (_, name, layout) = TABLE_KEY_LAYOUTS.iter().find(|(byte, ..)| byte == table).expect("a table of this list");
    let mut words = vec![(*name).to_owned()];
    for kind in layout.chars() {
        let (word, after) = format_first_part(kind, rest);
        words.push(word);
        rest = after;
    }
    assert!(rest.is_empty(), "{key:?} has more parts than its table");
    words.retain(|word| word != "/");
    words.join(" ")
}

/// Also returns the bytes after that part. `kind` is a letter of [`TABLE_KEY_LAYOUTS`].
fn format_first_part(kind: char, bytes: &[u8]) -> (String, &[u8]) {
    let as_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_matches(SID_AND_PID_PADDING).to_owned();
    match kind {
        't' => {
            let terminator = bytes.iter().position(|byte| *byte == 0).expect("a text ends");
            (as_text(&bytes[..terminator]), &bytes[terminator + 1..])
        }
        'n' => {
            let (number, after) = bytes.split_first_chunk::<8>().expect("eight bytes");
            (u64::from_be_bytes(*number).to_string(), after)
        }
        _ => (as_text(bytes), &[]),
    }
}

pub type KvPairs = BTreeMap<Vec<u8>, Vec<u8>>;

pub fn state_kv_pairs(state: &State) -> KvPairs {
    state.pairs().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

pub fn changed_keys(before: &KvPairs, after: &KvPairs) -> Vec<String> {
    let mut changes = Vec::new();
    for (key, value) in after {
        match before.get(key) {
            None => changes.push(format!("+ {}", format_state_key(key))),
            Some(old) if old != value => changes.push(format!("~ {}", format_state_key(key))),
            Some(_) => {}
        }
    }
    changes.extend(
        before.keys().filter(|key| !after.contains_key(*key)).map(|key| format!("- {}", format_state_key(key))),
    );
    changes
}
