//! Runs a node inside the test process.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use futures_util::TryFutureExt;
use moim::{
    config::{Auth, Config},
    handlers::Handlers,
    server,
    server::ExitReason,
};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

/// Returns the settings for a single-node cluster that admits every client and drains almost immediately.
pub fn single_node_config(name: &str, data: PathBuf, [client, admin, peer]: [SocketAddr; 3]) -> Config {
    let auth = Some(Auth::Open);
    let mut config =
        Config { name: name.to_owned(), data, client, admin, peer, expect: Some(1), auth, ..Config::default() };
    config.drain.delay = Duration::from_millis(50);
    config.drain.window = Duration::from_millis(50);
    // Most clients of these tests send no pongs, and a test may take long on a busy machine.
    config.ping.interval = Duration::from_secs(86_400);
    config
}

/// A running node. Dropping this leaves the node running until the runtime shuts down.
pub struct InProcessNode {
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<moim_raft::Result<ExitReason>>,
}

impl InProcessNode {
    pub fn start(config: Config) -> Self {
        Self::with_handlers(config, Handlers::default())
    }

    pub fn with_handlers(config: Config, handlers: Handlers) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let name = config.name.clone();
        let run = server::run(config, handlers, async move { _ = stopped.await });
        // Print the error here, because a test that is waiting for a response would never check the result.
        let task = tokio::spawn(run.inspect_err(move |error| eprintln!("{name} ended: {error}")));
        Self { stop: Some(stop), task }
    }

    /// Stops the node as a signal would. Later calls do nothing.
    pub fn request_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.send(()).expect("it runs");
        }
    }

    /// Waits until the node has exited, for whatever reason.
    pub async fn exit_result(self, wait_timeout: Duration) -> moim_raft::Result<ExitReason> {
        timeout(wait_timeout, self.task).await.expect("it ends").expect("no panic")
    }
}
