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

/// The arguments of an event, or the `auth` of a connection. A tuple is several arguments, and any other type is the first one.
///
/// Further arguments are ignored. A missing one is `null`, which an `Option` or a [`serde_json::Value`] takes. The
/// handler is not called if an argument has another type, and the client is notified of that. A binary argument is a
/// [`Bytes`](crate::Bytes).
pub struct Data<T>(pub T);

/// The same as [`Data`], for a handler that is also called if the arguments are not a `T`.
pub struct TryData<T>(pub Result<T, ParserError>);

macro_rules! extractor {
    ($name:ident($target:ty), $error:ty, $wrap:expr) => {
        impl<T: DeserializeOwned, A: Adapter> FromMessageParts<A> for $name<T> {
            type Error = $error;

            fn from_message_parts(_: &Arc<Socket<A>>, event: &mut Value, _: &Option<i64>) -> Result<Self, $error> {
                $wrap(event_argument_count::read(event)).map(Self)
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
