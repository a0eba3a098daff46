//! [`Server`], which an application builds and runs to embed a moim node with its own handlers.

mod app_config;
mod background_tasks;
mod builder;
mod error;
mod exit_reason;
pub(crate) mod lifecycle;
mod signals;
mod store_runtime;
mod systemd;
mod test_cluster;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, sync::Arc};

use axum::Router;
use futures_util::future::BoxFuture;

use self::lifecycle::NodeLauncher;
pub use self::{
    builder::Builder,
    error::Error,
    exit_reason::{Ended, ExitReason, REMOVED},
    lifecycle::{run, run_in_place, run_with_explicit_defaults},
    signals::Signals,
    test_cluster::TestCluster,
};
use crate::{
    config::{Config, ExplicitDefaults, FullConfig},
    handlers::{Cluster, Handlers},
    node::{
        loaded_settings::LoadedSettings,
        ports::{self, NodeListeners},
        upgrade::{app::AppUpgradeState, program_check_and_exec::UpgradableProgram},
    },
    observe::log,
};

/// A server that is ready to run: its settings are validated, and its ports are open.
pub struct Server {
    config: FullConfig,
    defaults: ExplicitDefaults,
    handlers: Handlers,
    loaded: LoadedSettings,
    /// The client listener, if the OS chose its port. A fixed port is opened by `run`, because `serve` does not need
    /// it.
    client: Option<std::net::TcpListener>,
    admin: std::net::TcpListener,
    peer: std::net::TcpListener,
    shutdown: Option<BoxFuture<'static, ()>>,
    /// The binary that may replace this process in an upgrade in place.
    program: Option<UpgradableProgram>,
    upgrade: Arc<AppUpgradeState>,
}

/// The addresses that a server listens on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Address for clients with [`run`](Server::run). With [`serve`](Server::serve), clients use that listener instead.
    pub client: SocketAddr,
    /// Address for operators.
    pub admin: SocketAddr,
    /// Address for the other nodes.
    pub peer: SocketAddr,
}

impl Server {
    /// Starts building a server with these settings. [`Config::default`] is a single node, which still needs
    /// [`Config::auth`]. To take all settings from the environment, see [`FullConfig`].
    pub fn builder(config: Config) -> Builder {
        FullConfig::from(config).into()
    }

    /// This server's addresses. A port configured as 0 shows its actual number.
    pub fn addresses(&self) -> Addresses {
        let Config { client, admin, peer, .. } = self.config.base;
        Addresses { client, admin, peer }
    }

    /// A handle to the whole cluster, for a game loop or an HTTP route: see [`Handlers::cluster`].
    pub fn cluster(&self) -> Cluster {
        self.handlers.cluster()
    }

    /// Shuts the server down when `shutdown` completes: its clients move to other nodes, and then it stops. By default,
    /// Ctrl-C and SIGTERM trigger the shutdown.
    #[must_use]
    pub fn with_graceful_shutdown(mut self, shutdown: impl Future<Output = ()> + Send + 'static) -> Self {
        self.shutdown = Some(Box::pin(shutdown));
        self
    }

    /// Serves clients on the port in the `client` setting, until the server is shut down.
    ///
    /// # Errors
    /// If the server cannot start, or cannot continue.
    pub async fn run(mut self) -> Result<(), Error> {
        let client = self.client.take().map_or_else(|| open_port("client", self.config.client), Ok);
        self.run_and_handle_failure(client, None).await
    }

    /// Serves clients and `app`'s routes on one port, until the server is shut down. The server handles `/socket.io/`,
    /// `/livez` and `/readyz`, and passes all other requests to `app`.
    ///
    /// Use this instead of `axum::serve`, because moim must accept each connection itself.
    ///
    /// # Errors
    /// If the server cannot start, or cannot continue.
    pub async fn serve(mut self, listener: tokio::net::TcpListener, app: Router) -> Result<(), Error> {
        let listener = listener.into_std()?;
        self.config.client = listener.local_addr()?;
        self.run_and_handle_failure(Ok(listener), Some(app)).await
    }

    /// Like [`Server::run`], for an application without its own async runtime.
    ///
    /// # Errors
    /// If the server cannot start, or cannot continue.
    pub fn run_blocking(self) -> Result<(), Error> {
        tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(self.run())
    }

    /// If the node fails, logs the error, rolls back an upgrade if possible, and notifies anyone waiting for the node.
    async fn run_and_handle_failure(
        self,
        client_listener: Result<std::net::TcpListener, Error>,
        app: Option<Router>,
    ) -> Result<(), Error> {
        let handlers = self.handlers.clone();
        let upgrade = self.upgrade.clone();
        let run = async {
            log::init_default_subscriber(&self.config.log, std::io::stderr).map_err(Error::Settings)?;
            self.run_node(client_listener?, app).await
        };
        run.await.inspect_err(|error| {
            // Log it too, because a task that runs the server may drop the error.
            tracing::error!("this node has stopped: {error}");
            upgrade.roll_back(&error.to_string());
            handlers.report_node_failure(Some(error.to_string()));
        })
    }

    async fn run_node(self, client: std::net::TcpListener, app: Option<Router>) -> Result<(), Error> {
        let Self { mut config, defaults, handlers, loaded, admin, peer, shutdown, program, upgrade, .. } = self;
        config.fill_derived_defaults()?;
        let (shutdown, second_signal): (BoxFuture<()>, BoxFuture<()>) = match shutdown {
            Some(shutdown) => (shutdown, Box::pin(std::future::pending())),
            None => {
                let Signals { stop, hurry } = Signals::catch()?;
                (Box::pin(stop), Box::pin(hurry))
            }
        };
        let ports = NodeListeners { client, admin, peer };
        let launcher = NodeLauncher {
            config,
            defaults,
            handlers,
            loaded,
            ports,
            app,
            program,
            from_predecessor: upgrade.inheritance.clone(),
        };
        match launcher.run(shutdown, second_signal).await {
            Ok(Ended::Upgrade(pending)) => {
                let exec_error = pending.exec_successor();
                Err(Error::Failed(format!("the new binary could not be started: {exec_error}")))
            }
            Ok(Ended::Exit(ExitReason::Shutdown)) => Ok(()),
            Ok(Ended::Exit(ExitReason::Removed)) => Err(Error::Removed),
            // The store is unavailable only while another process uses the data directory.
            Ok(Ended::Exit(ExitReason::Unsafe(why))) | Err(moim_raft::Error::Unavailable(why)) => {
                Err(Error::Unsafe(why))
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn open_port(setting: &str, address: SocketAddr) -> Result<std::net::TcpListener, Error> {
    ports::bind_configured_port(setting, address)
        .map_err(|error| Error::Settings(app_config::rewrite_flags_as_fields(error.why())))
}
