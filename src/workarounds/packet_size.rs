//! Predicts how many bytes socketioxide will write for a packet, so that a client's queue can be limited in bytes.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::packet::{frame::unmasked_frame_bytes, head::NamespacePrefix};

/// The size of an event on a WebSocket, including its attachments.
pub fn predict_event_wire_size(ns: &str, json: &str, attachments: Option<&VecDeque<Bytes>>) -> usize {
    let Some(attachments) = attachments.filter(|attachments| !attachments.is_empty()) else {
        return predict_packet_wire_size(ns, 0, json.len());
    };
    // A binary event begins with `451-` instead of `42`.
    let count_bytes = attachments.len().to_string().len() + "-".len();
    predict_packet_wire_size(ns, count_bytes, json.len())
        + attachments.iter().map(|attachment| unmasked_frame_bytes(attachment.len())).sum::<usize>()
}

/// The size of a frame that holds `4`, the packet type, the namespace, the ack id and the data.
pub fn predict_packet_wire_size(ns: &str, id_digits: usize, data: usize) -> usize {
    unmasked_frame_bytes(2 + NamespacePrefix(ns).len() + id_digits + data)
}
