//! A macro for extractors that need only the socket.

/// Makes a type an extractor for connect, event and disconnect handlers. `$value` builds it from `$socket`.
macro_rules! from_socket {
    ({$($generics:tt)*} $type:ty, $error:ty, $socket:ident => $value:expr) => {
        impl<$($generics)*> socketioxide::handler::FromConnectParts<PeerAdapter> for $type {
            type Error = $error;

            fn from_connect_parts(
                $socket: &Arc<Socket<PeerAdapter>>,
                _: &Option<socketioxide::handler::Value>,
            ) -> Result<Self, $error> {
                $value
            }
        }

        impl<$($generics)*> socketioxide::handler::FromMessageParts<PeerAdapter> for $type {
            type Error = $error;

            fn from_message_parts(
                $socket: &Arc<Socket<PeerAdapter>>,
                _: &mut socketioxide::handler::Value,
                _: &Option<i64>,
            ) -> Result<Self, $error> {
                $value
            }
        }

        impl<$($generics)*> socketioxide::handler::FromDisconnectParts<PeerAdapter> for $type {
            type Error = $error;

            fn from_disconnect_parts(
                $socket: &Arc<Socket<PeerAdapter>>,
                _: socketioxide::socket::DisconnectReason,
            ) -> Result<Self, $error> {
                $value
            }
        }
    };
}

pub(super) use from_socket;
