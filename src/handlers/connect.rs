//! The traits for an application's connect and disconnect handlers, implemented for async functions.

use std::{any::type_name, sync::Arc};

use futures_util::future::FutureExt;
use socketioxide::{
    handler::{FromConnectParts, FromDisconnectParts, Value},
    socket::{DisconnectReason, Socket},
};

use crate::{chat::app::HandlerFuture, socketio::PeerAdapter};

/// An asynchronous function that handles a connection. It takes up to 16 of socketioxide's extractors, such as
/// [`SocketRef`](super::SocketRef), [`State<T>`](super::State) and `Data<T>`, which reads the client's `auth`.
#[diagnostic::on_unimplemented(
    message = "this function cannot handle connections",
    note = "it has to be asynchronous, return nothing, and take only extractors for connections, such as `SocketRef`, `Data<T>` and `State<T>` with a `T` that is `Clone`",
    note = "`SocketRef`, `SocketIo` and `State` come from `moim`, not from `socketioxide`",
    note = "it must not hold a non-`Send` value, such as an `Rc` or a `std::sync::Mutex` guard, across an `.await`"
)]
pub trait ConnectHandler<T>: Send + Sync + 'static {
    /// Extracts the function's arguments from a connection. `auth` is the value that the client sent.
    ///
    /// # Errors
    /// If an argument cannot be extracted.
    fn read(&self, socket: &Arc<Socket<PeerAdapter>>, auth: &Option<Value>) -> Result<HandlerFuture, String>;

    /// The type names of the function's arguments.
    fn takes() -> Vec<&'static str>;
}

/// An asynchronous function that handles a socket's disconnect. It takes up to 16 of socketioxide's extractors, such as
/// [`SocketRef`](super::SocketRef), [`State<T>`](super::State) and [`DisconnectReason`].
#[diagnostic::on_unimplemented(
    message = "this function cannot handle disconnects",
    note = "it has to be asynchronous, return nothing, and take only extractors for disconnects, such as `SocketRef`, `DisconnectReason` and `State<T>` with a `T` that is `Clone`"
)]
pub trait DisconnectHandler<T>: Send + Sync + 'static {
    /// Extracts the function's arguments from a disconnected socket.
    ///
    /// # Errors
    /// If an argument cannot be extracted.
    fn read(&self, socket: &Arc<Socket<PeerAdapter>>, reason: DisconnectReason) -> Result<HandlerFuture, String>;
}

macro_rules! connect_handler {
    ($($part:ident),*) => {
        #[allow(non_snake_case, unused_variables, reason = "arguments are named like their types")]
        impl<F, Fut, $($part,)*> ConnectHandler<($($part,)*)> for F
        where
            F: FnOnce($($part,)*) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = ()> + Send + 'static,
            $($part: FromConnectParts<PeerAdapter> + Send + 'static,)*
        {
            fn read(&self, socket: &Arc<Socket<PeerAdapter>>, auth: &Option<Value>) -> Result<HandlerFuture, String> {
                $(let $part = $part::from_connect_parts(socket, auth).map_err(|e| e.to_string())?;)*
                let handler = self.clone();
                Ok(async move { handler($($part,)*).await }.boxed())
            }

            fn takes() -> Vec<&'static str> {
                vec![$(type_name::<$part>()),*]
            }
        }

        #[allow(non_snake_case, unused_variables, reason = "arguments are named like their types")]
        impl<F, Fut, $($part,)*> DisconnectHandler<($($part,)*)> for F
        where
            F: FnOnce($($part,)*) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = ()> + Send + 'static,
            $($part: FromDisconnectParts<PeerAdapter> + Send + 'static,)*
        {
            fn read(&self, socket: &Arc<Socket<PeerAdapter>>, reason: DisconnectReason) -> Result<HandlerFuture, String> {
                $(let $part = $part::from_disconnect_parts(socket, reason).map_err(|e| e.to_string())?;)*
                let handler = self.clone();
                Ok(async move { handler($($part,)*).await }.boxed())
            }
        }
    };
}

/// Implements both traits for functions of every arity up to the given list.
macro_rules! connect_handlers {
    ($first:ident $(, $part:ident)*) => {
        connect_handler!($first $(, $part)*);
        connect_handlers!($($part),*);
    };
    () => { connect_handler!(); };
}

connect_handlers!(A, B, C, D, E, G, H, I, J, K, L, N, O, P, Q, R);
