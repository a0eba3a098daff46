//! Describes how most clients connect, and counts the refusals of such handshakes as evidence of a bad deploy.
//!
//! A wrong path or origin is refused before the CONNECT, so the user is unknown. Only refusals for the *usual* path,
//! origin and so on count, because a stranger, such as a scanner, is refused for an unusual one.

use std::{collections::BTreeMap, fmt};

use http::{HeaderMap, Uri, header::ORIGIN};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::outcomes::{ClientCause, cause};

/// The most common value of each property among a node's clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UsualHandshake {
    pub path: String,
    /// `None` if the clients are not browsers.
    pub origin: Option<String>,
    pub namespace: String,
    pub has_tls: bool,
    pub has_proxy_header: bool,
}

/// A property that can cause a node to refuse a handshake.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HandshakeProperty {
    Path(String),
    Origin(String),
    Namespace(String),
    NoTls,
    NoProxyHeader,
}

/// The path as the `path` setting spells it.
pub fn path_of(uri: &Uri) -> String {
    uri.path().trim_end_matches('/').to_owned()
}

pub fn origin_of(headers: &HeaderMap) -> Option<String> {
    Some(headers.get(ORIGIN)?.to_str().ok()?.to_owned())
}

pub fn most_common<T: Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::<T, usize>::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(value, _)| value)
}

impl HandshakeProperty {
    /// The metrics label for a refusal caused by this property.
    pub fn cause(&self) -> &'static str {
        match self {
            Self::Path(_) => cause::PATH,
            Self::Origin(_) => ClientCause::Origin.as_str(),
            Self::Namespace(_) => ClientCause::Namespace.as_str(),
            Self::NoTls => ClientCause::Tls.as_str(),
            Self::NoProxyHeader => ClientCause::ProxyHeader.as_str(),
        }
    }
}

impl fmt::Display for HandshakeProperty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "at the path {path:?}"),
            Self::Origin(origin) => write!(f, "from the origin {origin:?}"),
            Self::Namespace(namespace) => write!(f, "to the namespace {namespace:?}"),
            Self::NoTls => f.write_str("without TLS"),
            Self::NoProxyHeader => f.write_str("without a PROXY header"),
        }
    }
}

/// Counts refusals for the usual properties only, so that other ones take no memory. Holds `None` while not watching.
#[derive(Debug, Default)]
pub struct HandshakeWatch(Mutex<Option<BTreeMap<HandshakeProperty, u64>>>);

impl HandshakeWatch {
    /// Starts watching these properties, unless already watching.
    pub fn begin(&self, usual: &UsualHandshake) {
        let properties = [
            Some(HandshakeProperty::Path(usual.path.clone())),
            usual.origin.clone().map(HandshakeProperty::Origin),
            Some(HandshakeProperty::Namespace(usual.namespace.clone())),
            (!usual.has_tls).then_some(HandshakeProperty::NoTls),
            (!usual.has_proxy_header).then_some(HandshakeProperty::NoProxyHeader),
        ];
        self.0.lock().get_or_insert_with(|| properties.into_iter().flatten().map(|property| (property, 0)).collect());
    }

    pub fn end(&self) {
        *self.0.lock() = None;
    }

    pub fn count_refusal(&self, property: &HandshakeProperty) {
        if let Some(count) = self.0.lock().as_mut().and_then(|counts| counts.get_mut(property)) {
            *count += 1;
        }
    }

    /// Stops watching a property that turned out not to lock clients out.
    pub fn dismiss(&self, property: &HandshakeProperty) {
        if let Some(counts) = self.0.lock().as_mut() {
            counts.remove(property);
        }
    }

    pub fn refusals(&self) -> Vec<(HandshakeProperty, u64)> {
        self.0.lock().iter().flatten().map(|(property, count)| (property.clone(), *count)).collect()
    }
}
