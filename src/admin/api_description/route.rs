//! A row of the route table, with a constructor for each kind of route.

use http::Method;

use crate::{
    admin::common::{handler_schemas::HandlerWithSchemas, requirement::Requirement},
    auth::operators::Role::{self, Backend, Operate},
};

/// One method of one path.
pub struct Route {
    pub method: Method,
    /// Path in axum's form: `{name}` stands for one segment.
    pub path: &'static str,
    /// Role that the caller's token needs. `None` if the route is open to anyone who can reach the port.
    pub role: Option<Role>,
    /// Allowed query keys. `None` allows any key, because load balancers and scrapers add their own.
    pub(in crate::admin) query: Option<&'static [&'static str]>,
    /// Condition that the node must meet. Each constructor sets a default, which [`Route::needs`] overrides.
    pub(in crate::admin) requirement: Requirement,
    /// True if an upgrade in place waits for the response. It cannot wait for an event stream, or for its own request.
    pub(in crate::admin) delays_upgrade: bool,
    /// One sentence on the route's purpose, for the OpenAPI document.
    pub(in crate::admin) summary: &'static str,
    pub(in crate::admin) handler: fn() -> HandlerWithSchemas,
}

type AllowedQueryKeys = &'static [&'static str];

pub const fn monitoring_route(
    path: &'static str,
    role: Option<Role>,
    summary: &'static str,
    handler: fn() -> HandlerWithSchemas,
) -> Route {
    Route {
        method: Method::GET,
        path,
        role,
        query: None,
        requirement: Requirement::Process,
        delays_upgrade: true,
        summary,
        handler,
    }
}

pub const fn read_route(
    role: Role,
    path: &'static str,
    query: AllowedQueryKeys,
    summary: &'static str,
    handler: fn() -> HandlerWithSchemas,
) -> Route {
    let role = Some(role);
    let requirement = Requirement::State;
    Route { method: Method::GET, path, role, query: Some(query), requirement, delays_upgrade: true, summary, handler }
}

pub const fn mutating_route(
    role: Role,
    method: Method,
    path: &'static str,
    query: AllowedQueryKeys,
    summary: &'static str,
    handler: fn() -> HandlerWithSchemas,
) -> Route {
    let role = Some(role);
    let requirement = Requirement::Membership;
    Route { method, path, role, query: Some(query), requirement, delays_upgrade: true, summary, handler }
}

impl Route {
    pub(in crate::admin) const fn needs(mut self, requirement: Requirement) -> Self {
        self.requirement = requirement;
        self
    }

    pub(in crate::admin) const fn without_delaying_upgrade(mut self) -> Self {
        self.delays_upgrade = false;
        self
    }

    /// True if the `read` role is not enough, because the route changes something or makes a backup.
    pub(in crate::admin) fn is_privileged(&self) -> bool {
        matches!(self.role, Some(Backend | Operate))
    }

    /// True if the route takes `If-Match` and `If-None-Match`.
    pub(in crate::admin) fn is_conditional(&self) -> bool {
        self.method == Method::POST && self.path == "/v1/rooms/{room}/data"
    }

    pub(in crate::admin) fn handler(&self) -> HandlerWithSchemas {
        (self.handler)()
    }

    /// Empty for a route that allows any key.
    pub(in crate::admin) fn query_keys(&self) -> &'static [&'static str] {
        self.query.unwrap_or_default()
    }
}
