//! Byte streams between nodes, and the credentials that protect them.
//!
//! | file | holds |
//! | --- | --- |
//! | [`secret`] | the cluster's secret, and its rotation |
//! | [`certificates`] | certificates from an operator's certificate authority, in addition to the secret |
//! | `stream` | a TLS or plain connection |
//! | `tls` | the TLS client and server of this process |
//! | `tunnel` | a stream that the layers above use as plain TCP, and that survives an upgrade in place |

pub mod certificates;
pub mod secret;
pub(super) mod stream;
pub(super) mod tls;
pub(super) mod tunnel;
