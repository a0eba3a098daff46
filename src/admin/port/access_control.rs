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

use super::{change_tasks::ChangeTasks, connection::UpgradeHold, loopback_guard};
use crate::{
    admin::{
        common::{caller::AdminCaller, mutation_helpers::AuditDetail, request_response::AdminFailure},
        monitoring::dashboard_page_and_cors,
        routes,
    },
    node::Node,
};

/// Middleware that checks every request before its handler runs, even if the path matches no route.
pub async fn authorize_admin_request(
    State((node, changes)): State<(Arc<Node>, ChangeTasks)>,
    mut request: Request,
    next: Next,
) -> Response {
    let route_path = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let required_role = routes::required_role(request.method(), route_path);
    let upgrade_hold = request.extensions().get::<UpgradeHold>().cloned();
    if let Some(hold) = &upgrade_hold
        && routes::find_admin_route(request.method(), route_path).is_some_and(|route| !route.delays_upgrade)
    {
        hold.release();
    }
    let dashboard_origin = dashboard_page_and_cors::cluster_page_origin(&node, request.headers());
    let caller = match identify_admin_caller(&node, &request, dashboard_origin.is_some()) {
        Ok(caller) => caller,
        Err(why) => return AdminFailure::new(StatusCode::FORBIDDEN, "forbidden", why).into_response(),
    };
    // A browser sends no token with a CORS preflight, so the role check must come after it.
    if let Some(origin) = &dashboard_origin
        && dashboard_page_and_cors::is_preflight(request.method(), request.headers())
    {
        return dashboard_page_and_cors::preflight_response(origin.clone());
    }

    let role_check = required_role.map_or(Ok(()), |role| caller.require_role(role));
    let audited_request = match caller {
        AdminCaller::Unauthenticated => None,
        AdminCaller::Local | AdminCaller::Operator(_) => AuditedRequest::of(&request),
    };
    if role_check.is_err() {
        node.sessions.metrics.count_refused_admin_request(refusal_label(&caller, request.headers()));
    }
    request.extensions_mut().insert(caller.clone());
    let respond = async move {
        // A change outlasts its connection, and an upgrade in place must still wait for it.
        let _upgrade_hold = upgrade_hold;
        match role_check {
            Ok(()) => next.run(request).await,
            Err(refused) => refused.into_response(),
        }
    };
    let mut response = match audited_request {
        Some(change) => changes.run_and_audit(respond, move |response| change.log(&caller, response)).await,
        None => respond.await,
    };

    if let Some(origin) = dashboard_origin {
        dashboard_page_and_cors::add_cors_headers(&mut response, origin);
    }
    response
}

fn refusal_label(caller: &AdminCaller, headers: &HeaderMap) -> &'static str {
    match caller {
        AdminCaller::Unauthenticated if bearer_token(headers).is_none() => "no_token",
        AdminCaller::Unauthenticated => "unknown_token",
        AdminCaller::Local | AdminCaller::Operator(_) => "role",
    }
}

/// Fails only if the loopback guard refuses the request. A missing or unknown token is left to the role check.
fn identify_admin_caller(node: &Node, request: &Request, is_dashboard: bool) -> Result<AdminCaller, &'static str> {
    if !node.operators.is_token_required() {
        loopback_guard::refuse_cross_site_request(request.uri(), request.headers(), is_dashboard)?;
        return Ok(AdminCaller::Local);
    }
    let operator = bearer_token(request.headers()).and_then(|token| node.operators.find(token));
    Ok(operator.map_or(AdminCaller::Unauthenticated, AdminCaller::Operator))
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A mutating request, as recorded in the audit log.
struct AuditedRequest {
    method: Method,
    path: String,
    query: String,
    from: Option<SocketAddr>,
}

impl AuditedRequest {
    fn of(request: &Request) -> Option<Self> {
        if matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) {
            return None;
        }
        let from = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|info| info.0);
        let path = request.uri().path().to_owned();
        let query = request.uri().query().unwrap_or_default().to_owned();
        Some(Self { method: request.method().clone(), path, query, from })
    }

    /// Writes the audit log line. The query of a refused request is omitted, because it may contain a token by mistake.
    fn log(self, caller: &AdminCaller, response: &Response) {
        let status = response.status();
        let from = self.from.map_or_else(|| "unknown".to_owned(), |from| from.to_string());
        let query = if status.is_success() { &*self.query } else { "" };
        let detail = response.extensions().get::<AuditDetail>().map_or("", |detail| &*detail.0);
        let by = caller.name();
        let method = self.method;
        let path = self.path;
        let status = status.as_u16();
        tracing::info!(target: "moim::audit", by, %from, %method, path, query, detail, status, "an operator's change");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_except_reads_is_audited() {
        let from: SocketAddr = "10.0.0.9:4000".parse().expect("an address");
        let audited = |method: Method| {
            let request = Request::builder().method(method).uri("/v1/drain?force=true").extension(ConnectInfo(from));
            AuditedRequest::of(&request.body(axum::body::Body::empty()).expect("a request"))
        };
        let change = audited(Method::POST).expect("it changes something");
        assert_eq!((&*change.path, &*change.query, change.from), ("/v1/drain", "force=true", Some(from)));
        assert!(audited(Method::DELETE).is_some() && audited(Method::PUT).is_some());
        assert!(audited(Method::GET).is_none() && audited(Method::HEAD).is_none());
    }

    #[test]
    fn token_is_parsed_from_the_bearer_scheme_only() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().expect("a header"));
            bearer_token(&headers).map(str::to_owned)
        };
        assert_eq!((read("Bearer abc"), read("bearer  abc")), (Some("abc".to_owned()), Some("abc".to_owned())));
        assert_eq!((read("Basic abc"), read("abc"), read("Bearer")), (None, None, None));
        assert_eq!(bearer_token(&HeaderMap::new()), None);
    }
}
