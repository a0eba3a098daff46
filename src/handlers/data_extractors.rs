//! Extractors for the arguments of an event, and for the `auth` of a connection.

use std::{
    convert::Infallible,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use serde::de::DeserializeOwned;
use socketioxide::{
    ParserError,
    adapter::Adapter,
    extract,
    handler::{FromConnectParts, FromMessageParts, Value},
    socket::Socket,
};

use crate::workarounds::event_argument_count;

/// Extracts an event's arguments, or a connection's `auth`. A tuple extracts several arguments, and any other type the
/// first.
///
/// Extra arguments are ignored. A missing argument is `null`, which `Option` and [`serde_json::Value`] accept. If an
/// argument has the wrong type, the handler is not called and the client is notified. Binary arguments are
/// [`Bytes`](crate::Bytes).
pub struct Data<T>(pub T);

/// Like [`Data`], but the handler is called even if the arguments are not a `T`.
pub struct TryData<T>(pub Result<T, ParserError>);

/// `$handle_error` decides whether a parse error fails the extraction.
macro_rules! extractor {
    ($name:ident($target:ty), $error:ty, $handle_error:expr) => {
        impl<T: DeserializeOwned, A: Adapter> FromMessageParts<A> for $name<T> {
            type Error = $error;

            fn from_message_parts(_: &Arc<Socket<A>>, event: &mut Value, _: &Option<i64>) -> Result<Self, $error> {
                $handle_error(event_argument_count::read(event)).map(Self)
            }
        }

        impl<T: DeserializeOwned, A: Adapter> FromConnectParts<A> for $name<T> {
            type Error = $error;

            fn from_connect_parts(socket: &Arc<Socket<A>>, auth: &Option<Value>) -> Result<Self, $error> {
                extract::$name::from_connect_parts(socket, auth).map(|extracted| Self(extracted.0))
            }
        }

        impl<T> Deref for $name<T> {
            type Target = $target;

            fn deref(&self) -> &$target {
                &self.0
            }
        }

        impl<T> DerefMut for $name<T> {
            fn deref_mut(&mut self) -> &mut $target {
                &mut self.0
            }
        }
    };
}

extractor!(Data(T), ParserError, std::convert::identity);
extractor!(TryData(Result<T, ParserError>), Infallible, Ok);
