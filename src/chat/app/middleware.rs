//! Application middleware: functions that see each event before its handler does.

use std::{fmt::Display, panic::AssertUnwindSafe, sync::Arc};

use futures_util::future::{BoxFuture, FutureExt};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use socketioxide::{
    ParserError,
    handler::{FromMessageParts, Value},
    socket::Socket,
};
use socketioxide_core::parser::Parse;
use socketioxide_parser_common::CommonParser;

use crate::{json::readable_json, socketio::PeerAdapter};

/// An event from a client. Handlers can also take it as an argument, which is useful in a catch-all handler
/// ([`on_fallback`](crate::SocketRef::on_fallback)).
#[derive(Clone, Debug)]
pub struct Event {
    pub name: String,
    pub(crate) data: Value,
}

impl Event {
    /// Deserializes the event's arguments, as [`Data<T>`](crate::Data) does. Use a tuple for several arguments.
    ///
    /// # Errors
    /// If they cannot be deserialized as `T`.
    pub fn data<T: DeserializeOwned>(&self) -> Result<T, ParserError> {
        crate::workarounds::event_argument_count::read(&self.data)
    }

    /// All arguments of the event. A binary argument appears as a placeholder object; [`data`](Self::data) reads its
    /// bytes.
    pub fn args(&self) -> Vec<serde_json::Value> {
        let readable = self.data.as_str().and_then(|json| readable_json(json));
        let parts = readable.and_then(|json| serde_json::from_str::<Vec<_>>(json.get()).ok());
        parts.into_iter().flatten().skip(1).collect()
    }

    /// Replaces the first argument, or adds one if there is none. The other arguments stay as the client sent them.
    pub(super) fn replace_payload(&mut self, payload: &serde_json::Value) -> Result<(), String> {
        let unchangeable = || "the server could not change this event".to_owned();
        let Value::Str(json, _) = &mut self.data else { return Err(unchangeable()) };
        // The JSON is `[name, payload, other arguments…]`.
        let parts: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| unchangeable())?;
        let name = parts.first().ok_or_else(unchangeable)?;
        let other_arguments: String = parts.iter().skip(2).flat_map(|part| [",", part.get()]).collect();
        *json = format!("[{name},{payload}{other_arguments}]").into();
        Ok(())
    }
}

impl FromMessageParts<PeerAdapter> for Event {
    type Error = ParserError;

    fn from_message_parts(
        _: &Arc<Socket<PeerAdapter>>,
        data: &mut Value,
        _: &Option<i64>,
    ) -> Result<Self, ParserError> {
        let name = CommonParser.read_event(data)?.to_owned();
        Ok(Self { name, data: data.clone() })
    }
}

/// The decision of a [middleware](crate::Handlers::middleware_with_verdict) about an event that it does not refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    Allowed,
    /// The event continues with this value as its first argument.
    Changed(serde_json::Value),
}

type MiddlewareFuture = BoxFuture<'static, Result<Verdict, String>>;

/// Allows or changes an event, or refuses it with a reason.
#[derive(Clone)]
pub struct Middleware(Arc<dyn Fn(Arc<Socket<PeerAdapter>>, Event) -> MiddlewareFuture + Send + Sync>);

impl Middleware {
    pub fn new<F, Fut, E>(check: F) -> Self
    where
        F: Fn(Arc<Socket<PeerAdapter>>, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
        E: Display,
    {
        Self(Arc::new(move |socket, event| {
            check(socket, event).map(|verdict| verdict.map_err(|why| why.to_string())).boxed()
        }))
    }

    /// # Errors
    /// Returns the reason why the event is refused.
    pub async fn check_event(&self, socket: Arc<Socket<PeerAdapter>>, event: Event) -> Result<Verdict, String> {
        // A panic refuses the event. The panic hook has reported it.
        let checked = AssertUnwindSafe(async { (self.0)(socket, event).await }).catch_unwind().await;
        checked.unwrap_or_else(|_| Err("the server could not check this event".to_owned()))
    }
}
