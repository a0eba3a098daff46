//! Engine.IO ids of polling clients: a prefix that names the node, then a secret id.
//!
//! A poll, a post or an upgrade can come to any node, and names its session by this id alone. The id identifies the
//! node that holds the session, so no lookup on other nodes is needed. The prefix is not secret, but the rest is: 96
//! random bits.

use socketioxide::socket::Sid;

/// Length of the prefix in characters: a node's id in base 16.
const NODE_PREFIX_LEN: usize = 16;
/// Length of a secret id in characters.
const SID_LEN: usize = 16;

/// Builds the id that clients see.
pub fn encode(node: u64, sid: Sid) -> String {
    format!("{node:016x}{sid}")
}

/// Splits an id into the node and the session's secret id on that node. `None` if the id was not made by [`encode`].
pub fn parse(id: &str) -> Option<(u64, Sid)> {
    if id.len() != NODE_PREFIX_LEN + SID_LEN || !id.is_ascii() {
        return None;
    }
    let (prefix, sid) = id.split_at(NODE_PREFIX_LEN);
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
            assert_eq!(parse(&encode(node, sid)), Some((node, sid)));
        }
    }

    #[test]
    fn malformed_id_is_rejected() {
        let id = encode(0xabc, Sid::new());
        let upper = id[..NODE_PREFIX_LEN].to_uppercase() + &id[NODE_PREFIX_LEN..];
        let plus = format!("+{}", &id[1..]);
        let long = format!("{id}0");
        for wrong in
            ["", "0", &id[1..], &id[NODE_PREFIX_LEN..], &long, &upper, &plus, &id.replace(&id[20..21], "!"), "é"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
