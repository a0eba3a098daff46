//! Requests whose duration grows with the store: deletions, and the download of a backup.
//!
//! No fixed timeout suits every size. So while a request waits for its response, the node's list of operations is
//! polled. That supplies the progress lines, and the request fails only once the node shows no sign of it.

use std::{
    fmt,
    fs::File,
    io::{Seek, Write},
    time::Duration,
};

use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::{
    ADMIN_REQUEST_TIMEOUT, AdminClient, AdminResponse, IDEMPOTENT_RETRY_TIMEOUT, all_nodes_failed_error,
    describe_http_error, may_fail_over,
};
use crate::{
    admin::OperationList,
    cli::{
        CliError,
        http_request::{
            HttpRequestOptions,
            endpoint::{Endpoint, Failover},
            fetch_http_with_options, next_chunk, start_download,
        },
        terminal::{
            output::{format_byte_size, sanitize_for_terminal},
            progress::Progress,
        },
    },
};

const OPERATION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For the probe before a request, which skips a frozen node. It is generous because a busy node may be the only one.
const LIVENESS_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails once its node has not responded to a poll, or sent a part of the download, for this long.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// A request also fails once the node has not listed it for this long. It may be behind a balancer, or list nothing.
const UNLISTED_OPERATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// After a download was cut off, how long to wait for a node to return from its restart.
const NODE_RETURN_TIMEOUT: Duration = Duration::from_secs(120);
/// A rolling restart cuts a download off at most once per node. Many more times point to a fault.
const DOWNLOAD_INTERRUPTIONS_MAX: usize = 10;
const DOWNLOAD_RETRY_DELAY: Duration = Duration::from_secs(1);

enum DownloadFailure {
    /// The node is down, or responds with status 503.
    Unavailable(String),
    /// The node has begun, and then stopped.
    Interrupted(String),
    /// Asking this node again would not help.
    Refused(String),
    Unwritable(std::io::Error),
}

impl AdminClient {
    /// Sends a deletion to the first node that takes it, and shows its progress.
    pub async fn delete_in_steps<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        let mut progress = Progress::delayed();
        let mut failures = Vec::new();
        let mut has_response = false;
        let mut nodes = Failover::new(&self.addresses, ADMIN_REQUEST_TIMEOUT);
        while let Some(address) = nodes.next(&mut failures).await {
            if let Err(why) = address.probe(LIVENESS_PROBE_TIMEOUT).await {
                failures.push(why);
                continue;
            }
            let deletion = fetch_http_with_options(Method::DELETE, &address, path, self.options(), Duration::MAX);
            let response = self.follow(&address, &format!("DELETE {path}"), &mut progress, deletion).await;
            let (status, body) = response.map_err(unfinished_deletion)?;
            let why = describe_http_error(status, &body);
            match status {
                _ if may_fail_over(&Method::DELETE, status, &body) => {
                    has_response = true;
                    failures.push(format!("{address} responds to DELETE {path} with {why}"));
                }
                StatusCode::SERVICE_UNAVAILABLE => return Err(unfinished_deletion(why)),
                StatusCode::NOT_FOUND => return Err(CliError::Failed(why)),
                _ => return Self::read_change_response(&Method::DELETE, path, AdminResponse { status, body, address }),
            }
        }
        Err(all_nodes_failed_error(&failures, has_response))
    }

    /// Downloads a response of any length into `file`, and returns the node that sent it. The download starts again
    /// if its node stops, and waits for nodes that are restarting. `name` identifies the file in error messages.
    pub async fn download(
        &self,
        path: &str,
        file: &File,
        name: &str,
        progress: &mut Progress,
    ) -> Result<Endpoint, CliError> {
        let mut deadline = Instant::now() + IDEMPOTENT_RETRY_TIMEOUT;
        let mut interruptions = 0;
        loop {
            let mut failures = Vec::new();
            let mut may_recover = false;
            let mut nodes = Failover::new(&self.addresses, LIVENESS_PROBE_TIMEOUT);
            while let Some(address) = nodes.next(&mut failures).await {
                match self.download_from(&address, path, file, progress).await {
                    Ok(()) => return Ok(address),
                    Err(DownloadFailure::Unwritable(error)) => {
                        return Err(CliError::failed(format!("cannot write {name}: {error}")));
                    }
                    Err(DownloadFailure::Refused(why)) => failures.push(why),
                    Err(DownloadFailure::Unavailable(why)) => {
                        may_recover = true;
                        failures.push(why);
                    }
                    Err(DownloadFailure::Interrupted(why)) => {
                        progress.show_now(&format!("the download was interrupted ({why})"));
                        may_recover = true;
                        interruptions += 1;
                        deadline = Instant::now() + NODE_RETURN_TIMEOUT;
                        failures.push(why);
                    }
                }
            }
            let failures = failures.join("; ");
            if !may_recover || interruptions >= DOWNLOAD_INTERRUPTIONS_MAX || Instant::now() >= deadline {
                return Err(CliError::Failed(failures));
            }
            progress.show(|| format!("waiting for a node ({})", sanitize_for_terminal(&failures)));
            sleep(DOWNLOAD_RETRY_DELAY).await;
        }
    }

    /// Replaces the contents of `file`.
    async fn download_from(
        &self,
        node: &Endpoint,
        path: &str,
        mut file: &File,
        progress: &mut Progress,
    ) -> Result<(), DownloadFailure> {
        node.probe(LIVENESS_PROBE_TIMEOUT).await.map_err(DownloadFailure::Unavailable)?;
        let at_node = |why| format!("{node}: {why}");
        let head =
            async { start_download(node, path, self.authorization.clone(), Duration::MAX).await.map_err(at_node) };
        let response = self.follow(node, &format!("GET {path}"), progress, head).await;
        let response = response.map_err(DownloadFailure::Interrupted)?.map_err(|(status, body)| {
            let why = format!("{node} responds to GET {path} with {}", describe_http_error(status, &body));
            match status {
                StatusCode::SERVICE_UNAVAILABLE => DownloadFailure::Unavailable(why),
                _ => DownloadFailure::Refused(why),
            }
        })?;

        file.set_len(0).and_then(|()| file.rewind()).map_err(DownloadFailure::Unwritable)?;
        let mut body = response.into_body();
        let mut bytes = 0;
        let interrupted = |why| DownloadFailure::Interrupted(at_node(why));
        while let Some(chunk) = next_chunk(&mut body, SILENT_NODE_TIMEOUT).await.map_err(interrupted)? {
            file.write_all(&chunk).map_err(DownloadFailure::Unwritable)?;
            bytes += chunk.len() as u64;
            progress.show(|| format!("downloading: {}", format_byte_size(bytes)));
        }
        Ok(())
    }

    /// Awaits the `response` to `request` for as long as `node` is working on it.
    async fn follow<T>(
        &self,
        node: &Endpoint,
        request: &str,
        progress: &mut Progress,
        response: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        tokio::select! {
            response = response => response,
            why = self.poll_operation(node, request, progress) => Err(why),
        }
    }

    /// Shows the operation's progress. Returns only to say why it counts as lost.
    async fn poll_operation(&self, node: &Endpoint, request: &str, progress: &mut Progress) -> String {
        let began = Instant::now();
        let mut responded_at = began;
        let mut listed_at = began;
        loop {
            sleep(OPERATION_POLL_INTERVAL).await;
            let poll =
                fetch_http_with_options(Method::GET, node, "/v1/operations", self.options(), ADMIN_REQUEST_TIMEOUT);
            let body = match poll.await {
                Ok((_, body)) => body,
                Err(why) if responded_at.elapsed() >= SILENT_NODE_TIMEOUT => return why,
                Err(why) => {
                    progress.show(|| why);
                    continue;
                }
            };
            responded_at = Instant::now();
            let operations = serde_json::from_slice(&body).map_or(Vec::new(), |list: OperationList| list.operations);
            let stage = match operations.into_iter().find(|operation| operation.request == request) {
                Some(operation) => {
                    listed_at = responded_at;
                    sanitize_for_terminal(operation.progress)
                }
                None if listed_at.elapsed() < UNLISTED_OPERATION_TIMEOUT => "waiting for the node".to_owned(),
                None => return format!("{node}: no response within {} s", UNLISTED_OPERATION_TIMEOUT.as_secs()),
            };
            progress.show(|| format!("{stage} ({} s)", began.elapsed().as_secs()));
        }
    }

    fn options(&self) -> HttpRequestOptions {
        HttpRequestOptions { authorization: self.authorization.clone(), ..HttpRequestOptions::default() }
    }
}

fn unfinished_deletion(why: impl fmt::Display) -> CliError {
    CliError::failed(format!("{why}. The deletion may be unfinished: run the command again"))
}
