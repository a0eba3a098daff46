//! Newer node-to-node requests. They have their own enums, because adding a variant to the public
//! [`PeerRequest`](super::PeerRequest) would break code that matches on it. Add variants only at the end.

use std::time::Duration;

use bytes::Bytes;
use moim_raft::{
    NodeId, Store, codec,
    command::{EmitTargets, Namespace},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// First byte of these messages. A node that cannot decode one responds with `PeerResponse::Unknown`.
const VERSION: u8 = 2;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Report the number of connects in progress.
    Connects,
    /// Report the number of sockets that receive an emit with these targets.
    EmitReceivers { ns: Namespace, targets: EmitTargets },
    /// Respond with 0 once the checkpoints have capacity for a bulk write.
    AwaitBulkWriteCapacity,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Response {
    Count(usize),
}

/// Returns `None` on a timeout, or if the node does not know the request.
pub async fn count(store: &Store, node: NodeId, request: &Request, timeout: Duration) -> Option<usize> {
    let Response::Count(count) = decode(&super::send_bytes(store, node, encode(request)?, timeout).await?)?;
    Some(count)
}

/// Returns `None` if the bytes are not a known [`Request`], or `count` has no result.
pub async fn respond<F>(request: &[u8], count: impl FnOnce(Request) -> F) -> Option<Bytes>
where
    F: Future<Output = Option<usize>>,
{
    encode(&Response::Count(count(decode(request)?).await?))
}

fn encode(message: &impl Serialize) -> Option<Bytes> {
    Some([&[VERSION], &codec::body(message).ok()?[..]].concat().into())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::from_body(bytes.strip_prefix(&[VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::respond_to_peer_request;

    #[tokio::test]
    async fn messages_keep_their_bytes() {
        assert_eq!(encode(&Request::Connects).unwrap()[..], [2, 0]);
        assert_eq!(respond(&[2, 0], async |_| Some(7)).await.unwrap()[..], [2, 0, 7]);
        assert_eq!(respond(&[1, 0], async |_| unreachable!()).await, None);
    }

    #[tokio::test]
    async fn a_node_without_the_extension_gives_no_response() {
        let request = encode(&Request::Connects).unwrap();
        let response = respond_to_peer_request(&request, async |_| unreachable!()).await;
        assert_eq!(decode::<Response>(&response), None);
    }
}
