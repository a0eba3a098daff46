//! Encodes and decodes the frames between a node and a worker: see `src/docs/reference/worker-protocol.md`.
//!
//! A frame is its length, followed by length-prefixed parts: the message, the payload's JSON and any attachments.

use std::io;

use bytes::{Buf, Bytes};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt};

const FRAME_BYTES_MAX: usize = 64 << 20;
const LENGTH_BYTES: usize = 4;

/// The part of a message that a node does not parse: JSON text, and the attachments that it refers to.
#[derive(Default)]
pub struct Payload {
    pub json: String,
    pub attachments: Vec<Bytes>,
}

impl Payload {
    pub fn bytes(&self) -> usize {
        self.json.len() + self.attachments.iter().map(Bytes::len).sum::<usize>()
    }
}

impl From<String> for Payload {
    fn from(json: String) -> Self {
        Self { json, attachments: Vec::new() }
    }
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("messages consist of texts, numbers, lists and maps")
}

pub fn encode_frame(message: &impl Serialize, payload: &Payload) -> Vec<u8> {
    let head = to_json(message);
    let parts = [head.as_bytes(), payload.json.as_bytes()]
        .into_iter()
        .chain(payload.attachments.iter().map(|attachment| &attachment[..]));
    let length: usize = parts.clone().map(|part| LENGTH_BYTES + part.len()).sum();
    let mut frame = Vec::with_capacity(LENGTH_BYTES + length);
    frame.extend((length as u32).to_be_bytes());
    for part in parts {
        frame.extend((part.len() as u32).to_be_bytes());
        frame.extend_from_slice(part);
    }
    frame
}

pub async fn read_frame<M: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(M, Payload)> {
    let length = stream.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other(format!("a frame has {length} bytes, and the limit is {FRAME_BYTES_MAX}")));
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    // The parser's error is dropped, because it may quote a secret.
    decode_frame(frame.into()).ok_or_else(|| io::Error::other("a frame is malformed, or has an unknown message"))
}

fn decode_frame<M: DeserializeOwned>(mut frame: Bytes) -> Option<(M, Payload)> {
    let message = serde_json::from_slice(&take_part(&mut frame)?).ok()?;
    let mut payload = Payload::from(String::from_utf8(take_part(&mut frame)?.into()).ok()?);
    while !frame.is_empty() {
        payload.attachments.push(take_part(&mut frame)?);
    }
    Some((message, payload))
}

fn take_part(frame: &mut Bytes) -> Option<Bytes> {
    let length = frame.try_get_u32().ok()? as usize;
    (length <= frame.len()).then(|| frame.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frame_is_read_whole_or_refused() {
        let frame = encode_frame(&7, &Payload { json: "[\"é\"]".into(), attachments: vec![Bytes::new(), "ab".into()] });
        let (message, payload) = read_frame::<u8>(&mut &frame[..]).await.unwrap();
        assert_eq!((message, &*payload.json, payload.attachments), (7, "[\"é\"]", vec![Bytes::new(), "ab".into()]));
        for at in 0..frame.len() {
            assert!(read_frame::<u8>(&mut &frame[..at]).await.is_err(), "cut at {at}");
        }
        // Only the bytes of the last attachment may have any value.
        for at in 0..frame.len() - 2 {
            let mut damaged = frame.clone();
            damaged[at] = 0xff;
            assert!(read_frame::<u8>(&mut &damaged[..]).await.is_err(), "damaged at {at}");
        }
    }
}
