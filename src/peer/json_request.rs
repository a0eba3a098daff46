//! Node-to-node requests whose types belong to a higher layer. They are sent as JSON, so that they can gain fields.

use std::time::Duration;

use bytes::Bytes;
use moim_raft::{NodeId, Store};
use serde::{Serialize, de::DeserializeOwned};

/// First byte of these messages. A node that cannot decode one responds with `PeerResponse::Unknown`.
const VERSION: u8 = 3;

/// Returns `None` on a timeout, or if the node does not know the request.
pub(crate) async fn send<T: DeserializeOwned>(
    store: &Store,
    node: NodeId,
    request: &impl Serialize,
    timeout: Duration,
) -> Option<T> {
    decode(&super::send_bytes(store, node, encode(request)?, timeout).await?)
}

pub(crate) fn encode(message: &impl Serialize) -> Option<Bytes> {
    let mut bytes = vec![VERSION];
    serde_json::to_writer(&mut bytes, message).ok()?;
    Some(bytes.into())
}

/// Returns `None` if the bytes are not a known message.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes.strip_prefix(&[VERSION])?).ok()
}
