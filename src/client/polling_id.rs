//! The Engine.IO ids of polling clients: a prefix that names the node, followed by a secret.
//!
//! A poll, post or upgrade can arrive at any node, and names its session by this id alone. The prefix says which node
//! holds the session, so no lookup is needed. The secret consists of 96 random bits.

use socketioxide::socket::Sid;

/// The prefix is the node id in hex.
const POLLING_ID_NODE_PREFIX_LEN: usize = 16;
const POLLING_SECRET_LEN: usize = 16;

/// Builds the id that clients see.
pub fn encode_polling_id(node: u64, sid: Sid) -> String {
    format!("{node:016x}{sid}")
}

/// Splits an id into its node and its secret. Returns `None` if it was not made by [`encode_polling_id`].
pub fn parse_polling_id(id: &str) -> Option<(u64, Sid)> {
    if id.len() != POLLING_ID_NODE_PREFIX_LEN + POLLING_SECRET_LEN || !id.is_ascii() {
        return None;
    }
    let (prefix, sid) = id.split_at(POLLING_ID_NODE_PREFIX_LEN);
    let node = u64::from_str_radix(prefix, 16).ok()?;
    // Each session has exactly one id, so a plus sign and capital letters are refused.
    (format!("{node:016x}") == prefix).then_some((node, sid.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_id_parses_to_its_node_and_sid() {
        for node in [0, 1, 0xdead_beef, u64::MAX] {
            let sid = Sid::new();
            assert_eq!(parse_polling_id(&encode_polling_id(node, sid)), Some((node, sid)));
        }
    }

    #[test]
    fn malformed_polling_id_is_rejected() {
        let id = encode_polling_id(0xabc, Sid::new());
        let upper = id[..POLLING_ID_NODE_PREFIX_LEN].to_uppercase() + &id[POLLING_ID_NODE_PREFIX_LEN..];
        let plus = format!("+{}", &id[1..]);
        let long = format!("{id}0");
        for wrong in [
            "",
            "0",
            &id[1..],
            &id[POLLING_ID_NODE_PREFIX_LEN..],
            &long,
            &upper,
            &plus,
            &id.replace(&id[20..21], "!"),
            "é",
        ] {
            assert_eq!(parse_polling_id(wrong), None, "{wrong}");
        }
    }
}
