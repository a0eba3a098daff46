//! The first bytes of a connection, which identify the protocol before anything else is read.
//!
//! The magic and the two version numbers may never change, in any version.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    error::{Error, Result},
    net::transport::stream::PeerStream,
};

const PREAMBLE_MAGIC: [u8; 8] = *b"moimpeer";
const PREAMBLE_BYTES: usize = PREAMBLE_MAGIC.len() + 2 * size_of::<u16>();
const HTTP_RESPONSE_START: &[u8] = b"HT";
const TLS_ALERT_START: &[u8] = b"\x15\x03";
/// The lowest and highest protocol version that this binary speaks.
pub const PEER_PROTOCOL_VERSIONS: (u16, u16) = (1, 1);

pub(crate) const NOT_A_PEER_PORT: &str = "this is not a moim peer but an HTTP server, such as a node's admin or client port. Use the node's peer port (3200 by default)";

/// The first bytes of the other side's handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::net) enum PeerPreamble {
    /// Not a moim node.
    Foreign,
    /// A moim node, and the range of versions that it speaks.
    Moim { min: u16, max: u16 },
}

impl PeerPreamble {
    fn parse(bytes: [u8; PREAMBLE_BYTES]) -> Self {
        match bytes.strip_prefix(&PREAMBLE_MAGIC) {
            Some(&[a, b, c, d]) => Self::Moim { min: u16::from_be_bytes([a, b]), max: u16::from_be_bytes([c, d]) },
            _ => Self::Foreign,
        }
    }

    pub async fn read(stream: &mut PeerStream) -> Result<Self> {
        let mut bytes = [0; PREAMBLE_BYTES];
        let (start, rest) = bytes.split_at_mut(2);
        stream.read_exact(start).await.map_err(Error::unavailable)?;
        // Check the first two bytes before waiting for the rest, because a TLS alert is shorter than a preamble.
        if *start == *HTTP_RESPONSE_START || *start == *TLS_ALERT_START {
            return Err(Error::refused(NOT_A_PEER_PORT));
        }
        stream.read_exact(rest).await.map_err(Error::unavailable)?;
        Ok(Self::parse(bytes))
    }

    pub async fn send(stream: &mut PeerStream) -> Result<()> {
        let mut bytes = PREAMBLE_MAGIC.to_vec();
        let (min, max) = PEER_PROTOCOL_VERSIONS;
        bytes.extend(min.to_be_bytes());
        bytes.extend(max.to_be_bytes());
        stream.write_all(&bytes).await.map_err(Error::unavailable)?;
        stream.flush().await.map_err(Error::unavailable)
    }

    /// Refuses a peer that shares no version with this node. Otherwise both speak the highest shared one.
    pub fn check_version_overlap(self) -> Result<()> {
        let Self::Moim { min, max } = self else { return Err(Error::refused("this is not a moim peer")) };
        let (own_min, own_max) = PEER_PROTOCOL_VERSIONS;
        if max < own_min || min > own_max {
            return Err(Error::refused(format!(
                "no common protocol version: {min} to {max} there, {own_min} to {own_max} here"
            )));
        }
        Ok(())
    }
}
