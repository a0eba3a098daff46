//! Access control: checks whether a caller may use a route, and writes an audit log line for each change.
//!
//! ```text
//! request ─▶ no tokens are configured ─▶ `loopback_guard` ──────┐
//!         └▶ `Authorization: Bearer` ─▶ `operators` ─▶ its role ─┴▶ the role that the route needs ─▶ handler
//! ```

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, MatchedPath, Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, Method, StatusCode, header};

use super::{answer::AdminFailure, change::Detail, local, page, routes};
use crate::{
    auth::operators::{Operator, Role},
    node::Node,
};

/// Name in the audit log of a caller that needed no token.
const NO_TOKEN: &str = "(no token)";

/// Sender of a request.
#[derive(Clone)]
pub enum Caller {
    /// A tool on this machine, while no tokens are configured. It may do everything.
    Local,
    Operator(Operator),
    Nobody,
}

impl Caller {
    /// Refuses a caller whose role is insufficient.
    pub fn must_be(&self, needed: Role) -> Result<(), AdminFailure> {
        match self {
            Self::Local => Ok(()),
            Self::Operator(operator) if operator.role >= needed => Ok(()),
            Self::Operator(operator) => {
                let why =
                    format!("this token has the role {}, and the role {needed} is needed for this", operator.role);
                Err(AdminFailure::new(StatusCode::FORBIDDEN, "forbidden", why))
            }
            Self::Nobody => Err(AdminFailure::unauthorized()),
        }
    }

    /// True as long as the caller's token is valid. An endless response checks this again before each chunk.
    pub fn is_valid(&self, node: &Node) -> bool {
        match self {
            Self::Operator(operator) => node.operators.have(operator),
            Self::Local | Self::Nobody => true,
        }
    }

    /// Role of an admitted caller.
    pub fn role(&self) -> Role {
        match self {
            Self::Operator(operator) => operator.role,
            Self::Local | Self::Nobody => Role::Operate,
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Operator(operator) => &operator.name,
            Self::Local | Self::Nobody => NO_TOKEN,
        }
    }
}

/// Middleware that checks every request before its handler runs, also a request whose path matches no route.
pub async fn guard(State(node): State<Arc<Node>>, mut request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let needed = routes::needed(request.method(), path);
    let origin = page::origin_in_cluster(&node, request.headers());
    let caller = match caller(&node, &request, origin.is_some()) {
        Ok(caller) => caller,
        Err(why) => return AdminFailure::new(StatusCode::FORBIDDEN, "forbidden", why).into_response(),
    };
    if let Some(origin) = origin.clone().filter(|_| page::is_preflight(request.method(), request.headers())) {
        return page::preflight(origin);
    }
    let allowed = needed.map_or(Ok(()), |role| caller.must_be(role));
    let change = ChangeRequest::of(&request).filter(|_| !matches!(caller, Caller::Nobody));
    let mut response = match allowed {
        Ok(()) => {
            request.extensions_mut().insert(caller.clone());
            next.run(request).await
        }
        Err(refused) => {
            node.chat.metrics.operator_refused(match caller {
                Caller::Nobody if bearer(request.headers()).is_none() => "no_token",
                Caller::Nobody => "unknown_token",
                Caller::Local | Caller::Operator(_) => "role",
            });
            refused.into_response()
        }
    };
    if let Some(change) = change {
        change.log(&caller, &response);
    }
    if let Some(origin) = origin {
        page::allow(&mut response, origin);
    }
    response
}

/// Identifies the sender of a request. `is_page` is true if the sender is a page of this cluster's dashboard.
fn caller(node: &Node, request: &Request, is_page: bool) -> Result<Caller, &'static str> {
    if !node.operators.are_named() {
        return local::check(request.uri(), request.headers(), is_page).map(|()| Caller::Local);
    }
    let operator = bearer(request.headers()).and_then(|token| node.operators.find(token));
    Ok(operator.map_or(Caller::Nobody, Caller::Operator))
}

/// The token of `Authorization: Bearer TOKEN`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A request that changes something, as the audit log records it.
struct ChangeRequest {
    method: Method,
    path: String,
    query: String,
    from: Option<SocketAddr>,
}

impl ChangeRequest {
    fn of(request: &Request) -> Option<Self> {
        if matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) {
            return None;
        }
        let from = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|info| info.0);
        let (path, query) = (request.uri().path().to_owned(), request.uri().query().unwrap_or_default().to_owned());
        Some(Self { method: request.method().clone(), path, query, from })
    }

    /// Writes the audit log line. The query of a refused request is omitted, because it may contain a token by mistake.
    fn log(self, caller: &Caller, response: &Response) {
        let status = response.status();
        let from = self.from.map_or_else(|| "unknown".to_owned(), |from| from.to_string());
        let query = if status.is_success() { &*self.query } else { "" };
        let detail = response.extensions().get::<Detail>().map_or("", |detail| &*detail.0);
        let (by, method, path, status) = (caller.name(), self.method, self.path, status.as_u16());
        tracing::info!(target: "moim::audit", by, %from, %method, path, query, detail, status, "an operator's change");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_any_request_that_is_no_read() {
        let from: SocketAddr = "10.0.0.9:4000".parse().expect("an address");
        let ask = |method: Method| {
            let request = Request::builder().method(method).uri("/v1/drain?force=true").extension(ConnectInfo(from));
            ChangeRequest::of(&request.body(axum::body::Body::empty()).expect("a request"))
        };
        let change = ask(Method::POST).expect("it changes something");
        assert_eq!((&*change.path, &*change.query, change.from), ("/v1/drain", "force=true", Some(from)));
        assert!(ask(Method::DELETE).is_some() && ask(Method::PUT).is_some());
        assert!(ask(Method::GET).is_none() && ask(Method::HEAD).is_none());
    }

    #[test]
    fn a_token_stands_behind_the_word_bearer() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().expect("a header"));
            bearer(&headers).map(str::to_owned)
        };
        assert_eq!((read("Bearer abc"), read("bearer  abc")), (Some("abc".to_owned()), Some("abc".to_owned())));
        assert_eq!((read("Basic abc"), read("abc"), read("Bearer")), (None, None, None));
        assert_eq!(bearer(&HeaderMap::new()), None);
    }
}
