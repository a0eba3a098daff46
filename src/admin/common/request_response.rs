//! Request extractors, response formats, namespace checks and pagination, shared by all routes.
//!
//! A read response includes its consistency level and a log index, captured together with the data. The data is at
//! least as new as that index. Every error is `{ error: { code, message } }`.

use std::{collections::HashMap, sync::Arc};

use axum::{
    Json,
    extract::{FromRequestParts, Path, Query},
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header, request::Parts};
use moim_raft::{
    command::{Namespace, Position},
    state::{State, listing::ListPage},
};
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};
use tokio::task::yield_now;

use crate::{chat::wire::names::main_namespace, node::Node, session::owner::Owner, socketio::invalid_name_message};

pub const PAGE_ROWS_DEFAULT: usize = 100;
pub const PAGE_ROWS_MAX: usize = 1000;
/// Maximum rows scanned in one read of the state, because a read blocks the applying of commands.
pub const STATE_SCAN_BATCH_ROWS: usize = 100;
/// Maximum batches scanned for one page. A page that hits this limit is short, and its `next` says where to continue.
const PAGE_BATCHES_MAX: usize = 100;

#[derive(Debug)]
pub struct AdminFailure {
    pub status: StatusCode,
    /// Stable error code that programs can test.
    pub code: &'static str,
    pub message: String,
    /// True if the request had no effect and never will, so it can safely be sent to another node. Only for a 503.
    pub is_unexecuted: bool,
}

impl AdminFailure {
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), is_unexecuted: false }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    pub fn unauthorized() -> Self {
        let why = "this needs a token listed in admin-tokens-file, sent as \"Authorization: Bearer TOKEN\"; commands take it from \
                   --admin-token-file";
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", why)
    }

    /// Status 503 for a request that may have been executed, or may still be.
    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
    }

    /// Status 503 for a request that was refused before it had any effect.
    pub fn not_executed(message: impl Into<String>) -> Self {
        Self { is_unexecuted: true, ..Self::service_unavailable(message) }
    }

    pub fn no_leader() -> Self {
        Self::not_executed("there is no leader with a quorum now: start the nodes that are down, then try again")
    }

    pub fn node_stopping() -> Self {
        Self::not_executed("this node is stopping; send the request to another node, or try again later")
    }

    pub fn to_json(&self) -> serde_json::Value {
        let mut body = serde_json::json!({ "error": { "code": self.code, "message": self.message } });
        if self.is_unexecuted {
            body["error"]["executed"] = false.into();
        }
        body
    }
}

impl IntoResponse for AdminFailure {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.to_json())).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Query parameters of a request. `port::query_key_check` has already checked their keys.
pub struct QueryParams(HashMap<String, String>);

impl QueryParams {
    fn of(parts: &Parts) -> Result<Self, AdminFailure> {
        let Query(pairs) = Query::try_from_uri(&parts.uri).map_err(|e| AdminFailure::bad_request(e.body_text()))?;
        Ok(Self(pairs))
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Parses the value of a key. `form` describes the expected format, for the error message.
    pub fn parse_value<T>(
        &self,
        key: &str,
        form: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, AdminFailure> {
        self.parse_with(key, parse, |text| format!("{key} must be {form}, not {text:?}"))
    }

    /// Parses the value of a key as the name of a namespace, room or user.
    pub fn parse_name<T>(&self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, AdminFailure> {
        self.parse_with(key, parse, |text| invalid_name_message(key, text))
    }

    pub fn message_id(&self, key: &str) -> Result<Option<Position>, AdminFailure> {
        self.parse_value(key, "a message id", |text| text.parse().ok())
    }

    fn parse_with<T>(
        &self,
        key: &str,
        parse: impl Fn(&str) -> Option<T>,
        error_message: impl Fn(&str) -> String,
    ) -> Result<Option<T>, AdminFailure> {
        self.get(key).map(|text| parse(text).ok_or_else(|| AdminFailure::bad_request(error_message(text)))).transpose()
    }

    /// The `ns` parameter, or `/` by default. The namespace need not exist.
    pub fn ns(&self) -> Result<Namespace, AdminFailure> {
        Ok(self.parse_name("ns", |text| Namespace::new(text))?.unwrap_or_else(main_namespace))
    }

    /// Like [`Self::ns`], but fails if the node does not serve the namespace.
    pub fn served_namespace(&self, node: &Node) -> Result<Namespace, AdminFailure> {
        let ns = self.ns()?;
        require_served_namespace(node, &ns).map(|()| ns)
    }

    /// Like [`Self::served_namespace`], but also fails if workers serve the namespace.
    pub fn chat_namespace(&self, node: &Node) -> Result<Namespace, AdminFailure> {
        let ns = self.ns()?;
        require_chat_namespace(node, &ns).map(|()| ns)
    }

    pub fn page_limit(&self) -> Result<usize, AdminFailure> {
        match self.get("limit").map(str::parse) {
            None => Ok(PAGE_ROWS_DEFAULT),
            Some(Ok(limit)) if (1..=PAGE_ROWS_MAX).contains(&limit) => Ok(limit),
            Some(_) => Err(AdminFailure::bad_request(format!("limit must be a number from 1 to {PAGE_ROWS_MAX}"))),
        }
    }

    /// True if a flag is set, as in `?verbose` or `?force=true`.
    pub fn is_flag_set(&self, key: &str) -> Result<bool, AdminFailure> {
        let flag = |text: &str| match text {
            "" | "true" | "1" => Some(true),
            "false" | "0" => Some(false),
            _ => None,
        };
        Ok(self.parse_value(key, "true or false", flag)?.unwrap_or(false))
    }
}

impl<S: Sync> FromRequestParts<S> for QueryParams {
    type Rejection = AdminFailure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, AdminFailure> {
        Self::of(parts)
    }
}

/// Extracts a name, or a tuple of names, from the path.
pub struct PathNameExtractor<T = String>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathNameExtractor<T> {
    type Rejection = AdminFailure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AdminFailure> {
        let path = Path::<T>::from_request_parts(parts, state).await;
        path.map(|Path(name)| Self(name)).map_err(|e| AdminFailure::bad_request(e.body_text()))
    }
}

/// A read request. Its extractor waits until the node's state is fresh enough for the requested consistency.
pub struct AdminReadRequest {
    pub params: QueryParams,
    pub node: Arc<Node>,
    consistency: &'static str,
}

impl FromRequestParts<Arc<Node>> for AdminReadRequest {
    type Rejection = AdminFailure;

    async fn from_request_parts(parts: &mut Parts, node: &Arc<Node>) -> Result<Self, AdminFailure> {
        let params = QueryParams::of(parts)?;
        let consistency = match params.get("consistency") {
            None | Some("local") => "local",
            Some("linearizable") => {
                await_fresh_state(node).await?;
                "linearizable"
            }
            Some(_) => return Err(AdminFailure::bad_request("consistency must be local or linearizable")),
        };
        Ok(Self { params, node: node.clone(), consistency })
    }
}

/// Waits until the node's state includes every change acknowledged so far. Call this before changing anything, because
/// its error says that the request was not executed.
pub async fn await_fresh_state(node: &Node) -> Result<(), AdminFailure> {
    node.store.linearizable().await.map_err(|e| AdminFailure::not_executed(e.why()))
}

/// Refuses a namespace that is served by workers or not at all, because a write or event would reach no chat client.
/// Reads and deletions skip this check, because a worker namespace may still contain chat data.
pub fn require_chat_namespace(node: &Node, ns: &Namespace) -> Result<(), AdminFailure> {
    if node.workers.serves(ns.as_str()) {
        return Err(AdminFailure::bad_request(format!(
            "workers serve the namespace {:?}, and this route does not reach their clients. Use POST /v1/emit, or emit \
             from a worker; one with \"emitOnly: true\" takes no clients",
            ns.as_str()
        )));
    }
    require_served_namespace(node, ns)
}

/// Refuses a namespace that is not served, unless it still has data in the state.
fn require_served_namespace(node: &Node, ns: &Namespace) -> Result<(), AdminFailure> {
    if node.sessions.hub.serves(ns.as_str()) || node.store.read(|state| state.has_namespace(ns)) {
        return Ok(());
    }
    let served = [node.config.chat_namespaces(), node.config.workers.namespaces.clone()].concat().join(", ");
    Err(AdminFailure::not_found(format!("there is no namespace {:?}; the served namespaces are {served}", ns.as_str())))
}

pub type AdminReadResult<T> = Result<AdminReadResponse<T>, AdminFailure>;

/// The response to a read.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Response")]
pub struct AdminReadResponse<T> {
    /// The data is at least as new as this log index.
    pub applied: u64,
    /// `local` or `linearizable`, as requested.
    #[schemars(extend("enum" = ["local", "linearizable"]))]
    pub consistency: &'static str,
    #[serde(flatten)]
    pub data: T,
}

impl<T: Serialize> IntoResponse for AdminReadResponse<T> {
    fn into_response(self) -> Response {
        Json(self).into_response()
    }
}

impl AdminReadRequest {
    /// Copies data out of the state. The closure must be quick, because it blocks the applying of commands.
    pub fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> AdminReadResponse<T> {
        let (applied, data) = self.node.store.read_at(|state, applied| (applied, read(state)));
        self.response_at_index(applied, data)
    }

    /// Reads one page of a list in batches, so that commands can be applied in between. `read_batch` receives the
    /// cursor and the maximum number of rows to return; [`scan_page`] limits how many it scans.
    pub async fn read_page<T, Name>(
        &self,
        after: Option<Name>,
        limit: usize,
        mut read_batch: impl FnMut(&State, Option<&Name>, usize) -> ListPage<T, Name>,
    ) -> AdminReadResponse<ListPage<T, Name>> {
        let mut page = self.read_state(|state| read_batch(state, after.as_ref(), limit));
        let (rows, cursor) = &mut page.data;
        for _ in 1..PAGE_BATCHES_MAX {
            let is_complete = rows.len() == limit || cursor.is_none();
            if is_complete {
                break;
            }
            yield_now().await;
            let (more_rows, next_cursor) =
                self.node.store.read(|state| read_batch(state, cursor.as_ref(), limit - rows.len()));
            rows.extend(more_rows);
            *cursor = next_cursor;
        }
        page
    }

    /// Wraps data that does not come from the state.
    pub(in crate::admin) fn response_at_current_index<T>(&self, data: T) -> AdminReadResponse<T> {
        self.read_state(|_| data)
    }

    pub fn response_at_index<T>(&self, applied: u64, data: T) -> AdminReadResponse<T> {
        AdminReadResponse { applied, consistency: self.consistency, data }
    }

    /// The same as [`QueryParams::served_namespace`].
    pub fn ns(&self) -> Result<Namespace, AdminFailure> {
        self.params.served_namespace(&self.node)
    }

    /// Like [`AdminReadRequest::read_state`], but fails with status 404 if `read` finds nothing.
    pub fn read_or_not_found<T>(
        &self,
        what: &str,
        read: impl FnOnce(&State) -> Option<T>,
    ) -> Result<AdminReadResponse<T>, AdminFailure> {
        let AdminReadResponse { applied, consistency, data } = self.read_state(read);
        let data = data.ok_or_else(|| AdminFailure::not_found(format!("there is no such {what}")))?;
        Ok(AdminReadResponse { applied, consistency, data })
    }
}

impl<T> AdminReadResponse<T> {
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> AdminReadResponse<U> {
        AdminReadResponse { applied: self.applied, consistency: self.consistency, data: change(self.data) }
    }
}

/// Scans up to [`STATE_SCAN_BATCH_ROWS`] candidates and returns the first `limit` that `to_row` accepts. If there may
/// be more, also returns the candidate to continue after.
pub fn scan_page<C, R>(
    candidates: impl Iterator<Item = C>,
    limit: usize,
    mut to_row: impl FnMut(&C) -> Option<R>,
) -> ListPage<R, C> {
    let mut rows = Vec::new();
    let mut last_scanned = None;
    for (scanned, candidate) in candidates.enumerate() {
        if scanned == STATE_SCAN_BATCH_ROWS {
            return (rows, last_scanned);
        }
        if let Some(row) = to_row(&candidate) {
            // A full page is returned only once another row is found, so that the last page has no cursor.
            if rows.len() == limit {
                return (rows, last_scanned);
            }
            rows.push(row);
        }
        last_scanned = Some(candidate);
    }
    (rows, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_ends_at_its_limit_and_returns_the_next_cursor() {
        let even = |n: &u64| n.is_multiple_of(2).then_some(*n);
        assert_eq!(
            scan_page(1..=6, 2, even),
            (vec![2, 4], Some(5)),
            "the cursor is the last candidate before the next row"
        );
        assert_eq!(scan_page(6..=6, 2, even), (vec![6], None));
        assert_eq!(scan_page(1..=4, 2, even), (vec![2, 4], None), "nothing is left, so there is no next page");
        assert_eq!(scan_page([].into_iter(), 2, even), (vec![], None));
    }

    #[test]
    fn sparse_scan_returns_a_short_page_with_a_cursor() {
        let far = STATE_SCAN_BATCH_ROWS as u64 * 2;
        let (rows, next) = scan_page(1..=far, 5, |n| (*n == far).then_some(*n));
        assert_eq!((rows, next), (vec![], Some(STATE_SCAN_BATCH_ROWS as u64)));
    }
}
