//! The types of the application's admission checks, which inspect a connecting client and may refuse it.

use std::{net::IpAddr, sync::Arc};

use futures_util::future::BoxFuture;
use http::HeaderMap;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, value::RawValue};

use crate::{
    json::replace_rejected_values,
    socketio::{SocketData, SocketRef},
};

/// Decides whether a client is admitted.
pub type AdmissionCheck = Arc<dyn Fn(Handshake) -> BoxFuture<'static, Result<(), Refusal>> + Send + Sync>;

/// A client that wants to connect to a namespace.
#[derive(Clone)]
pub struct Handshake {
    /// The client's user, as determined by the `auth` setting or set by an earlier check.
    pub user: String,
    /// True if the user's name was generated, because the client has no token.
    pub guest: bool,
    /// Headers of the connection's first request.
    pub headers: HeaderMap,
    /// The client's address. Behind a balancer that is not listed in `trusted_proxies`, this is the balancer's address.
    pub address: IpAddr,
    pub(crate) auth: HandshakeAuth,
    pub(crate) socket: SocketRef,
    pub(crate) admission: Arc<Mutex<AdmissionCheckResults>>,
}

#[derive(Default)]
pub(crate) struct AdmissionCheckResults {
    pub user: Option<String>,
    pub data: SocketData,
    /// The message and data of every refusal that a check created, whether or not it was returned.
    pub refusals: Vec<(String, Value)>,
}

/// The data that the checks have set. It is kept in the socket's extensions until the socket has a session.
#[derive(Clone)]
pub struct AdmittedData(pub SocketData);

impl Handshake {
    /// Deserializes the client's `auth`. A missing `auth` is treated as an empty object.
    ///
    /// # Errors
    /// If it cannot be deserialized as `T`.
    pub fn auth<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        self.auth.read()
    }

    /// The namespace that the client requests.
    pub fn ns(&self) -> &str {
        self.socket.ns()
    }

    /// The query string of the connection's first request, without the question mark.
    pub fn query(&self) -> &str {
        self.socket.req_parts().uri.query().unwrap_or_default()
    }

    /// Sets the client's user, as seen by handlers, the chat and bans. The client keeps the rights from the `auth`
    /// setting. It is refused unless the name is 1 to 128 bytes without control characters.
    pub fn set_user(&self, user: impl Into<String>) {
        self.admission.lock().user = Some(user.into());
    }

    /// Sets a value of the socket's data: see [`SocketRef::set_data`](crate::SocketRef::set_data).
    pub fn set_data(&self, name: &str, value: impl Into<Value>) {
        self.admission.lock().data.0.insert(name.to_owned(), value.into());
    }

    /// A value that an earlier check has set; `None` if there is none, or if it is not a `T`.
    pub fn data<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        self.admission.lock().data.get(name)
    }

    /// The socket's extensions, for values that are not JSON. Handlers extract them with
    /// [`Extension<T>`](crate::Extension).
    pub fn extensions(&self) -> &socketioxide::extensions::Extensions {
        &self.socket.extensions
    }

    /// Creates a permanent refusal for the check to return. The client's `connect_error` carries the arguments as
    /// `err.message` and `err.data`.
    pub fn refusal(&self, message: impl Into<String>, data: impl Into<Value>) -> Refusal {
        let message = message.into();
        self.admission.lock().refusals.push((message.clone(), data.into()));
        Refusal::Final(message)
    }
}

/// Why a client is not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Permanent: the client receives this text as the message of its `connect_error`, and a stock client does not
    /// retry. Use [`Handshake::refusal`] to attach data.
    Final(String),
    /// Transient: the connection is closed, and a stock client retries, perhaps on another node.
    ForNow,
}

impl From<&str> for Refusal {
    fn from(message: &str) -> Self {
        Self::Final(message.to_owned())
    }
}

/// The `auth` of a client's handshake, kept in the socket's extensions.
#[derive(Clone)]
pub struct HandshakeAuth(pub Option<Arc<RawValue>>);

impl HandshakeAuth {
    /// The `auth` without `pid`, the session's secret.
    pub fn without_pid(&self) -> Option<Box<RawValue>> {
        let mut members: std::collections::BTreeMap<String, Box<RawValue>> = self.read().ok()?;
        members.remove("pid");
        serde_json::value::to_raw_value(&members).ok()
    }

    pub fn read<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(&replace_rejected_values(self.0.as_deref().map_or("{}", RawValue::get)))
    }
}
