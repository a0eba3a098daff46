//! The wire format of the peer protocol.
//!
//! | file | holds |
//! | --- | --- |
//! | [`preamble`] | the first bytes of a connection: magic and protocol versions |
//! | [`frame`] | the framing of the messages that follow |
//! | [`hello`] | messages of the handshake, and the lanes |
//! | `membership` | members and membership changes, as operators see them |
//! | [`call`] | requests and responses of the `call` lane |
//! | `progress` | the response to a progress probe |
//! | `raft_rpc` | requests and responses of the `raft` and `beat` lanes |

pub mod call;
pub mod frame;
pub mod hello;
pub(super) mod membership;
pub mod preamble;
pub(super) mod progress;
pub(crate) mod raft_rpc;
