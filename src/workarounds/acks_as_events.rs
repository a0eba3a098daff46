//! Rewrites a client's acks as events, so that they reach the socket's event handler.
//!
//! socketioxide assigns ack ids itself, starting at 1 in each process, and passes each ack to a separate task. A worker
//! needs acks in order with the client's events, even across an upgrade in place. Its ack ids therefore come from
//! [`REWRITTEN_ACK_IDS`], and socketioxide gets `421000000007["DELack",1]` for `431000000007[1]`, where DEL is U+007F.
//! A client cannot forge that name: see [`event_name_escapes`](super::event_name_escapes).

use std::ops::Range;

use super::event_name_escapes::{ACK_EVENT_PREFIX, EventNameRewrite, NeedsMoreBytes, skip_while};

/// Ids that socketioxide's own counter never reaches, and that fit the 32-bit integers of the Java client.
pub const REWRITTEN_ACK_IDS: Range<i64> = 1_000_000_000..2_000_000_000;

pub(super) fn plan_ack_rewrite(packet: &[u8], after_namespace: &[u8]) -> Result<EventNameRewrite, NeedsMoreBytes> {
    let from_bracket = skip_while(after_namespace, u8::is_ascii_digit)?;
    let id_digits = &after_namespace[..after_namespace.len() - from_bracket.len()];
    let id: Option<i64> = std::str::from_utf8(id_digits).ok().and_then(|digits| digits.parse().ok());
    if !id.is_some_and(|id| REWRITTEN_ACK_IDS.contains(&id)) {
        return Ok(EventNameRewrite::Unchanged);
    }

    let Some(after_bracket) = from_bracket.strip_prefix(b"[") else { return Ok(EventNameRewrite::Unchanged) };
    let arguments = skip_while(after_bracket, u8::is_ascii_whitespace)?;
    let comma: &[u8] = if arguments[0] == b']' { b"" } else { b"," };
    let before_bracket = &packet[..packet.len() - from_bracket.len()];
    let mut replacement = [before_bracket, ACK_EVENT_PREFIX.as_bytes(), comma].concat();
    // Byte 1 is the packet type. An event's is one less than an ack's, with or without attachments.
    replacement[1] -= 1;
    Ok(EventNameRewrite::Replace { bytes: packet.len() - arguments.len(), replacement })
}

/// The arguments of the ack that this event stands for. `None` for a real event.
pub fn ack_arguments(event: &str) -> Option<String> {
    event.strip_prefix(ACK_EVENT_PREFIX).map(|rest| format!("[{}", rest.strip_prefix(',').unwrap_or(rest)))
}

#[cfg(test)]
mod tests {
    use super::{super::event_name_escapes::rewrite_event_names_in_post, *};

    fn rewritten(packet: &str) -> (String, Option<String>) {
        let packet = String::from_utf8(rewrite_event_names_in_post(packet.to_owned().into()).into()).unwrap();
        let (head, arguments) = packet.split_at(packet.find('[').unwrap());
        (head.to_owned(), ack_arguments(arguments))
    }

    #[test]
    fn only_acks_with_a_reserved_id_become_events() {
        assert_eq!(rewritten("431000000007[1,2]"), ("421000000007".into(), Some("[1,2]".into())));
        assert_eq!(rewritten("461-/a,1000000007[ ]"), ("451-/a,1000000007".into(), Some("[]".into())));
        assert_eq!(rewritten("437[1]"), ("437".into(), None));
        assert_eq!(rewritten(&format!("421000000007{ACK_EVENT_PREFIX}]")).1, None, "the name cannot be forged");
    }
}
