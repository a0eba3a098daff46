//! Builds the admin router from the route table, and wraps it in the guards that every request must pass.

use std::sync::Arc;

use axum::{
    Router,
    extract::MatchedPath,
    middleware::{from_fn, from_fn_with_state, map_request},
};
use http::StatusCode;

use super::{
    access_control, change_tasks::ChangeTasks, dot_name_rewrite, query_key_check,
    requirement_check::enforce_requirement, unknown_route,
};
use crate::{
    admin::{common::request_response::AdminFailure, routes::ROUTES},
    node::Node,
};

pub(super) fn admin_router(node: Arc<Node>, changes: ChangeTasks) -> Router {
    let routes = ROUTES.iter().fold(Router::new(), |router, route| router.route(route.path, route.handler().router));
    let routes = routes
        .route_layer(from_fn_with_state(node.clone(), enforce_requirement))
        .route_layer(from_fn(query_key_check::refuse_unknown_query_keys))
        .fallback(unknown_route::respond_to_unknown_route)
        .method_not_allowed_fallback(async |path: MatchedPath| {
            let methods = ROUTES.iter().filter(|route| route.path == path.as_str()).map(|route| route.method.as_str());
            let message = format!("this route accepts {}", methods.collect::<Vec<_>>().join(" or "));
            AdminFailure::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
        })
        // Added last, so that the access check runs before everything else.
        .layer(from_fn_with_state((node.clone(), changes), access_control::authorize_admin_request))
        .with_state(node);
    // The path is rewritten in an outer router, because a layer of the inner one would run after routing.
    Router::new().fallback_service(routes).layer(map_request(dot_name_rewrite::fill_path_name_from_query))
}
