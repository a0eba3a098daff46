//! Node-to-node messages above the store, for the Socket.IO adapters and the admin API.
//!
//! Every message is a version byte followed by bincode. Some released versions know admin requests only as JSON, which
//! `legacy_json` handles.

pub mod extension;
pub(crate) mod json_request;
mod legacy_json;
mod message;

use std::{fmt, time::Duration};

use bytes::Bytes;
use moim_raft::{NodeId, Store, codec, internal, state::Node};
use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    legacy_json::JsonText,
    message::{
        AckOutcome, PeerEvent, PeerNotice, PeerRequest, PeerResponse, SocketDescription, SocketSelection,
        VolatileRoomEvent,
    },
};

/// First byte of every message except those of [`extension`] and `json_request`. No JSON text begins with it.
const PEER_MESSAGE_VERSION: u8 = 1;
/// Timeout for a request that a node serves immediately from memory.
pub const PEER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct PeerSendError(pub(crate) String);

impl fmt::Display for PeerSendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not sent to the other nodes: {}", self.0)
    }
}

impl std::error::Error for PeerSendError {}

/// The other nodes that the log counts as live.
pub(crate) fn live_peers(store: &Store) -> Vec<Node> {
    store.read(internal::live_nodes).into_iter().filter(|node| node.id != store.node()).collect()
}

/// Sends a request to another node. Returns `None` on a timeout, or if this version cannot read the response.
pub async fn send_peer_request(
    store: &Store,
    node: NodeId,
    request: &PeerRequest,
    timeout: Duration,
) -> Option<PeerResponse> {
    send_with_json_fallback(request, |bytes| send_bytes(store, node, bytes, timeout)).await
}

async fn send_bytes(store: &Store, node: NodeId, request: Bytes, timeout: Duration) -> Option<Bytes> {
    let response = store.request_node(node, request, timeout).await;
    response.inspect_err(|error| tracing::debug!(node, %error, "a request to another node has failed")).ok()
}

async fn send_with_json_fallback<F>(request: &PeerRequest, send: impl Fn(Bytes) -> F) -> Option<PeerResponse>
where
    F: Future<Output = Option<Bytes>>,
{
    let encoded = encode_peer_message(request).ok()?;
    let response = decode_peer_message(&send(encoded).await?)?;
    // A retry is safe, because the node cannot have executed a request that it does not know.
    if response == PeerResponse::Unknown && legacy_json::needs_legacy_json(request) {
        legacy_json::decode_legacy_json(&send(legacy_json::encode_legacy_json(request)).await?)
    } else {
        Some(response)
    }
}

/// Decodes another node's request, and returns `handle`'s response in the same encoding.
pub async fn respond_to_peer_request<F>(request: &[u8], handle: impl FnOnce(PeerRequest) -> F) -> Bytes
where
    F: Future<Output = PeerResponse>,
{
    let is_legacy = legacy_json::is_legacy_json(request);
    let request = if is_legacy { legacy_json::decode_legacy_json(request) } else { decode_peer_message(request) };
    let response = match request {
        Some(request) => handle(request).await,
        None => PeerResponse::Unknown,
    };
    // A response that is too large for a frame is sent empty, which counts as no response.
    if is_legacy {
        legacy_json::encode_legacy_json(&response)
    } else {
        encode_peer_message(&response).unwrap_or_default()
    }
}

/// # Errors
/// If the message is larger than any frame.
pub fn encode_peer_message(message: &impl Serialize) -> Result<Bytes, PeerSendError> {
    let body = codec::body(message).map_err(|e| PeerSendError(e.to_string()))?;
    Ok([&[PEER_MESSAGE_VERSION], &body[..]].concat().into())
}

/// Returns `None` if the message is damaged or unknown to this version.
pub fn decode_peer_message<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::from_body(bytes.strip_prefix(&[PEER_MESSAGE_VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// Sends a request to the mock `node`. Returns the response and everything that was sent.
    async fn exchange_with_mock_node(
        request: PeerRequest,
        node: impl AsyncFn(&[u8]) -> Bytes,
    ) -> (Option<PeerResponse>, Vec<Bytes>) {
        let sent = Mutex::new(Vec::new());
        let send = async |bytes: Bytes| {
            sent.lock().push(bytes.clone());
            Some(node(&bytes).await)
        };
        (send_with_json_fallback(&request, send).await, sent.into_inner())
    }

    async fn mock_current_node(request: &[u8]) -> Bytes {
        respond_to_peer_request(request, async |request| PeerResponse::Refused(format!("{request:?}"))).await
    }

    /// An older node. It knows only `Drain`, and only in JSON. In bincode, 0 is `PeerResponse::Unknown`.
    async fn mock_released_node(request: &[u8]) -> Bytes {
        Bytes::from_static(match request {
            br#"{"drain":{"force":true}}"# => br#"{"refused":"no quorum"}"#,
            [PEER_MESSAGE_VERSION, ..] => &[PEER_MESSAGE_VERSION, 0],
            _ => br#""unknown""#,
        })
    }

    #[tokio::test]
    async fn a_current_node_gets_each_request_once_in_bincode() {
        let (response, sent) = exchange_with_mock_node(PeerRequest::Undrain, mock_current_node).await;
        let undrain_in_bincode = vec![PEER_MESSAGE_VERSION, 14];
        assert_eq!((response, sent), (Some(PeerResponse::Refused("Undrain".into())), vec![undrain_in_bincode.into()]));
    }

    #[tokio::test]
    async fn only_admin_requests_are_retried_in_json_for_a_released_node() {
        let (response, sent) = exchange_with_mock_node(PeerRequest::Drain { force: true }, mock_released_node).await;
        assert_eq!((response, sent.len()), (Some(PeerResponse::Refused("no quorum".into())), 2));

        let (response, _) = exchange_with_mock_node(PeerRequest::Upgrade, mock_released_node).await;
        assert_eq!(response, Some(PeerResponse::Unknown), "the node does not know it in JSON either");

        let (response, sent) =
            exchange_with_mock_node(PeerRequest::Serves { ns: "/".into() }, mock_released_node).await;
        assert_eq!((response, sent.len()), (Some(PeerResponse::Unknown), 1), "not an admin request, so no retry");
    }

    #[tokio::test]
    async fn a_request_in_json_gets_its_response_in_json() {
        assert_eq!(mock_current_node(br#""undrain""#).await, r#"{"refused":"Undrain"}"#);
        assert_eq!(mock_current_node(br#" "later""#).await, r#""unknown""#);
    }

    #[tokio::test]
    async fn a_request_that_cannot_be_decoded_is_unknown() {
        let unknown_variant = [PEER_MESSAGE_VERSION, 99];
        let acks_in_later_format = [PEER_MESSAGE_VERSION + 1, 6, 9];
        let acks_with_extra_byte = [PEER_MESSAGE_VERSION, 6, 9, 9];
        for (request, why) in [
            (&unknown_variant[..], "a later request"),
            (&acks_in_later_format[..], "a later format"),
            (&acks_with_extra_byte[..], "too long"),
        ] {
            assert_eq!(decode_peer_message(&mock_current_node(request).await), Some(PeerResponse::Unknown), "{why}");
        }
        assert_eq!(decode_peer_message::<PeerRequest>(&[]), None);
    }
}
