//! [`Builder`] collects a server's settings and handlers, then validates them and opens the ports.

use std::net::TcpListener;

use serde::{Serialize, de::DeserializeOwned};

use super::{Error, Server, app_config::explicit_defaults_from_env, open_port};
use crate::{
    config::{ExplicitDefaults, FullConfig},
    handlers::{ConnectHandler, Event, EventHandler, Handlers, Handshake, Refusal, SessionEnd, SocketRef, Verdict},
    node::{defaults_check::check_choices, loaded_settings::LoadedSettings, upgrade::app::AppUpgradeState},
};

/// Builds a [`Server`] from settings and handlers.
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct Builder {
    pub(super) config: FullConfig,
    pub(super) defaults: ExplicitDefaults,
    pub(super) handlers: Handlers,
}

struct SettingsAndPorts {
    loaded: LoadedSettings,
    client: Option<TcpListener>,
    admin: TcpListener,
    peer: TcpListener,
}

impl From<FullConfig> for Builder {
    /// Like [`Server::builder`], with all settings.
    fn from(config: FullConfig) -> Self {
        Self { config, defaults: explicit_defaults_from_env(), handlers: Handlers::default() }
    }
}

impl Builder {
    /// Runs `handler` for each connection to a namespace: see [`Handlers::on`].
    pub fn on<H, T>(self, ns: &str, handler: H) -> Self
    where
        H: ConnectHandler<T>,
        T: 'static,
    {
        self.map_handlers(|handlers| handlers.on(ns, handler))
    }

    /// Registers an event handler for every socket in a namespace: see [`Handlers::event`].
    pub fn event<H, T>(self, ns: &str, event: &str, handler: H) -> Self
    where
        H: EventHandler<T>,
        T: 'static,
    {
        self.map_handlers(|handlers| handlers.event(ns, event, handler))
    }

    /// Calls `judge` for each event of a namespace before it is handled: see [`Handlers::middleware`].
    pub fn middleware<F, Fut, E>(self, ns: &str, judge: F) -> Self
    where
        F: Fn(SocketRef, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display,
    {
        self.map_handlers(|handlers| handlers.middleware(ns, judge))
    }

    /// Adds a middleware that can also change events: see [`Handlers::middleware_with_verdict`].
    pub fn middleware_with_verdict<F, Fut, E>(self, ns: &str, judge: F) -> Self
    where
        F: Fn(SocketRef, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
        E: std::fmt::Display,
    {
        self.map_handlers(|handlers| handlers.middleware_with_verdict(ns, judge))
    }

    /// Calls `decide` for each client that connects to a namespace: see [`Handlers::admit`].
    pub fn admit<F, Fut>(self, ns: &str, decide: F) -> Self
    where
        F: Fn(Handshake) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.map_handlers(|handlers| handlers.admit(ns, decide))
    }

    /// Provides a value that handlers extract as [`State<T>`](crate::State): see [`Handlers::state`].
    pub fn state<T: Clone + Send + Sync + 'static>(self, value: T) -> Self {
        self.map_handlers(|handlers| handlers.state(value))
    }

    /// Disables the chat in a namespace: see [`Handlers::without_chat`].
    pub fn without_chat(self, ns: &str) -> Self {
        self.map_handlers(|handlers| handlers.without_chat(ns))
    }

    /// Appends the offset to a namespace's broadcasts: see [`Handlers::keep_events`].
    pub fn keep_events(self, ns: &str) -> Self {
        self.map_handlers(|handlers| handlers.keep_events(ns))
    }

    /// Keeps the WebSockets of a namespace open through an upgrade in place: see [`Handlers::keep_connections`].
    pub fn keep_connections(self, ns: &str) -> Self {
        self.map_handlers(|handlers| handlers.keep_connections(ns))
    }

    /// Calls `handler` for each session of a namespace that ends permanently: see [`Handlers::on_session_end`].
    pub fn on_session_end<F, Fut>(self, ns: &str, handler: F) -> Self
    where
        F: Fn(SessionEnd) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.map_handlers(|handlers| handlers.on_session_end(ns, handler))
    }

    /// Responds to an event that another node sends to all servers: see [`Handlers::on_server_side`].
    pub fn on_server_side<D, A, F, Fut>(self, event: &str, handler: F) -> Self
    where
        D: DeserializeOwned,
        A: Serialize,
        F: Fn(D) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = A> + Send + 'static,
    {
        self.map_handlers(|handlers| handlers.on_server_side(event, handler))
    }

    /// Treats the cluster's limits as explicitly set even if they have their default value, so that a limit such as
    /// `mid.window` can be reset to it. Otherwise such a field keeps the cluster's value, unless the environment sets
    /// it.
    pub fn explicit_defaults(self) -> Self {
        let is_explicit = |setting: &str| match setting {
            "origins" | "namespaces" | "text-type" => !self.defaults.unset.contains(&setting),
            _ => true,
        };
        Self { defaults: ExplicitDefaults::of(&self.config, is_explicit), ..self }
    }

    fn map_handlers(self, add: impl FnOnce(Handlers) -> Handlers) -> Self {
        Self { handlers: add(self.handlers), ..self }
    }

    /// Adds handlers that were built elsewhere: see [`Handlers::merge`].
    pub fn handlers(self, others: Handlers) -> Self {
        self.map_handlers(|handlers| handlers.merge(others))
    }

    /// Validates the settings, and opens the ports. An [upgrade in place](crate::handlers#restarts-and-upgrades) first
    /// test-runs the new binary up to this call, which then exits that process.
    ///
    /// # Errors
    /// If a setting is missing or invalid. The error names it, and says how to fix it.
    pub fn build(self) -> Result<Server, Error> {
        let Self { mut config, defaults, handlers } = self;
        let upgrade = AppUpgradeState::from_env(&mut config)?;
        let mut load_and_open = || -> Result<_, Error> {
            config.check_for_app()?;
            check_choices(&config, &defaults).map_err(Error::Settings)?;
            let loaded = LoadedSettings::new(&config, &handlers)?;
            upgrade.print_capabilities_if_asked(&config, &defaults)?;
            let os_chooses_client_port = config.client.port() == 0;
            let client = if os_chooses_client_port { Some(open_port("client", config.client)?) } else { None };
            let inherited = upgrade.inheritance.as_ref().and_then(|state| state.admin_listener_at(config.admin));
            let admin = inherited.map_or_else(|| open_port("admin", config.admin), Ok)?;
            let peer = open_port("peer", config.peer)?;
            Ok(SettingsAndPorts { loaded, client, admin, peer })
        };
        let SettingsAndPorts { loaded, client, admin, peer } =
            load_and_open().inspect_err(|error| upgrade.roll_back(&error.to_string()))?;

        if let Some(client) = &client {
            config.client = client.local_addr()?;
        }
        // A node on port 0 cannot be upgraded in place, because the new process would get a different, unknown port.
        let has_fixed_ports = config.admin.port() != 0 && config.peer.port() != 0;
        let program = if has_fixed_ports { upgrade.program.clone() } else { None };
        config.admin = admin.local_addr()?;
        config.peer = peer.local_addr()?;

        // Free the inherited client port, so that it can be opened again.
        if let Some(inheritance) = &upgrade.inheritance {
            inheritance.close_listener();
        }
        let upgrade = upgrade.into();
        Ok(Server { config, defaults, handlers, loaded, client, admin, peer, shutdown: None, program, upgrade })
    }
}
