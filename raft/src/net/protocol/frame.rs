//! Framing for everything on a peer connection, during the handshake and after it.
//!
//! A frame is one [`codec`] envelope of kind `Frame`. Its header contains the length, which is checked against the
//! limit *before* anything is allocated, and a checksum, which is verified before anything is decoded. A reader that
//! finds anything else closes the connection, because after a wrong byte it cannot know where the next frame begins.

use std::{io, ops::Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::{
    codec::{self, ENVELOPE_BODY_BYTES_MAX, ENVELOPE_HEADER_BYTES, EnvelopeKind},
    error::{Error, Result},
};

/// Largest frame between authenticated peers.
pub const FRAME_BYTES_MAX: usize = ENVELOPE_BODY_BYTES_MAX;

/// Id of a frame that needs no response.
pub const ONE_WAY_FRAME_ID: u64 = 0;

/// An envelope's header is a format byte, a kind byte, the body's length, and its checksum.
const HEADER_LENGTH_FIELD: Range<usize> = 2..6;

/// One message of a multiplexed connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    /// Chosen by the requester, and repeated in the response. [`ONE_WAY_FRAME_ID`] gets no response.
    pub id: u64,
    pub what: FrameBody,
}

/// The contents of a frame. This is the wire format: add variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrameBody {
    Request(Bytes),
    Reply(Bytes),
    /// The request failed on the other side: whether a retry can help, and the reason.
    Failed(bool, String),
    /// Bytes that need no response.
    OneWay(Bytes),
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    codec::encode_with_envelope(EnvelopeKind::Frame, value)
}

/// Reads the next frame, of at most `max` bytes. `None` when the other side closed the connection between two frames.
pub async fn read_peer_frame<T: DeserializeOwned>(
    from: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<Option<T>> {
    let mut header = [0; ENVELOPE_HEADER_BYTES];
    // The first byte is read alone, because only an end of stream before it is clean.
    match from.read_exact(&mut header[..1]).await {
        Ok(_) => {}
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(e) => return Err(Error::unavailable(e)),
    }
    from.read_exact(&mut header[1..]).await.map_err(Error::unavailable)?;
    let [format, kind, ..] = header;
    let len = u32::from_be_bytes(header[HEADER_LENGTH_FIELD].try_into().expect("four bytes")) as usize;
    if format != codec::ENVELOPE_FORMAT_VERSION || kind != EnvelopeKind::Frame as u8 {
        return Err(Error::refused("this is not a frame"));
    }
    if len > max {
        return Err(Error::refused(format!("a frame of {len} bytes exceeds the limit of {max}")));
    }
    let mut whole = vec![0; ENVELOPE_HEADER_BYTES + len];
    whole[..ENVELOPE_HEADER_BYTES].copy_from_slice(&header);
    from.read_exact(&mut whole[ENVELOPE_HEADER_BYTES..]).await.map_err(Error::unavailable)?;
    codec::decode(EnvelopeKind::Frame, &whole).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_follow_each_other_until_a_clean_end() {
        let one = Frame { id: 7, what: FrameBody::Request(Bytes::from_static(b"hello")) };
        let two = Frame { id: 7, what: FrameBody::Failed(true, "later".to_owned()) };
        let bytes = [encode(&one).unwrap(), encode(&two).unwrap()].concat();
        let mut from = &bytes[..];
        assert_eq!(read_peer_frame(&mut from, FRAME_BYTES_MAX).await.unwrap(), Some(one));
        assert_eq!(read_peer_frame(&mut from, FRAME_BYTES_MAX).await.unwrap(), Some(two));
        assert_eq!(read_peer_frame::<Frame>(&mut from, FRAME_BYTES_MAX).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_truncated_frame_is_an_error_at_every_length() {
        let whole = encode(&Frame { id: 1, what: FrameBody::OneWay(Bytes::from_static(b"x")) }).unwrap();
        for n in 1..whole.len() {
            assert!(read_peer_frame::<Frame>(&mut &whole[..n], FRAME_BYTES_MAX).await.is_err(), "{n}");
        }
    }

    #[tokio::test]
    async fn a_declared_length_over_the_bound_is_refused_without_waiting_for_it() {
        let mut bytes = encode(&Frame { id: 1, what: FrameBody::OneWay(Bytes::new()) }).unwrap();
        bytes[HEADER_LENGTH_FIELD].copy_from_slice(&u32::MAX.to_be_bytes());
        let Err(Error::Refused(why)) = read_peer_frame::<Frame>(&mut &bytes[..], FRAME_BYTES_MAX).await else {
            panic!()
        };
        assert!(why.contains(&u32::MAX.to_string()), "{why}");
    }
}
