//! Byte streams between nodes, and the credentials that protect them.
//!
//! | file | holds |
//! | --- | --- |
//! | [`secret`] | the cluster's secret, and its rotation |
//! | [`certificates`] | certificates from an operator's certificate authority, in addition to the secret |
//! | `stream` | a TLS or plain connection |
//! | `tls` | the TLS client and server of this process |
//! | `tunnel` | a plain stream of bytes to another node, which survives an upgrade in place |
//! | `pipe` | the in-process connection between an encrypted tunnel and the layers above |
//! | `byte_stream` | a TCP connection or a pipe |

pub(super) mod byte_stream;
pub mod certificates;
pub(super) mod pipe;
pub mod secret;
pub(super) mod stream;
pub(super) mod tls;
pub(super) mod tunnel;
