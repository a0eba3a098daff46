//! The ways to refuse a CONNECT, either permanently or so that the client retries.

use std::fmt;

/// Why a CONNECT is refused. All but `Cut` are permanent: a stock client does not reconnect automatically.
#[derive(Clone, Debug)]
pub enum ConnectRefusal {
    /// Holds the reason, for the client's developer.
    Unauthorized(String),
    /// Holds the reason, for the user.
    Banned(String),
    /// The application refused the client, with this message and data.
    NotAdmitted(String, Option<serde_json::Value>),
    /// The namespace does not exist. The message matches Socket.IO's own server.
    InvalidNamespace,
    /// The transport is cut, so the client never sees this refusal and retries.
    Cut,
}

impl fmt::Display for ConnectRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unauthorized(_) => "unauthorized",
            Self::Banned(_) => "banned",
            Self::NotAdmitted(message, _) => message,
            Self::InvalidNamespace => "Invalid namespace",
            Self::Cut => "unavailable",
        })
    }
}

/// A failure that the client should retry, with its cause for logging. The transport must be cut, because a stock
/// client does not reconnect after a CONNECT_ERROR.
#[derive(Clone, Copy, Debug)]
pub struct TransientFailure(pub &'static str);

pub const NO_QUORUM: TransientFailure = TransientFailure("no quorum");
pub const CLIENT_GONE: TransientFailure = TransientFailure("it has gone");
pub const SEAT_GONE: TransientFailure = TransientFailure("its seat is gone");
pub const OTHER_OWNER: TransientFailure = TransientFailure("its namespace has another owner now");
