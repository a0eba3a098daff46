//! Tracks a drain's progress from successive node statuses, for `moim drain` and `moim rolling-restart`.

use std::time::{Duration, Instant};

use crate::cli::{
    CliError,
    admin_client::NodeStatus,
    terminal::{
        output::{pluralize, sanitize_for_terminal},
        progress::Progress,
    },
};

/// How long to wait for the next client to leave, if the drain has no overall timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

pub struct DrainProgress {
    timeout: Option<Duration>,
    started: Instant,
    /// The lowest connection count so far, and when it was reached.
    fewest: usize,
    fewest_at: Instant,
    throttle: Progress,
    /// Warnings that predate the drain or have already been shown.
    known_warnings: Vec<String>,
}

impl DrainProgress {
    pub fn new(before_drain: &NodeStatus, timeout: Option<Duration>, now: Instant) -> Self {
        Self {
            timeout,
            started: now,
            fewest: connections(before_drain).unwrap_or(usize::MAX),
            fewest_at: now,
            throttle: Progress::delayed(),
            known_warnings: before_drain.warnings.clone().unwrap_or_default(),
        }
    }

    /// Passes progress and any new warnings to `report`. Returns true once the node has no sockets.
    ///
    /// # Errors
    /// If the drain takes too long.
    pub fn observe(&mut self, node: &NodeStatus, now: Instant, report: impl Fn(&str)) -> Result<bool, CliError> {
        for warning in node.warnings.iter().flatten() {
            if !self.known_warnings.contains(warning) {
                self.known_warnings.push(warning.clone());
                report(&sanitize_for_terminal(format!("{}: warning: {warning}", node.name)));
            }
        }
        if node.sockets == Some(0) {
            return Ok(true);
        }

        let left = connections(node);
        let describe = || left.map_or("it does not respond".to_owned(), |left| pluralize(left as u64, "socket"));
        if let Some(left) = left
            && left < self.fewest
        {
            self.fewest = left;
            self.fewest_at = now;
            if self.throttle.is_due() {
                report(&format!("{}: draining ({} left)", node.name, describe()));
            }
        }

        match self.timeout {
            Some(timeout) if now >= self.started + timeout => {
                Err(CliError::failed(format!("it is not empty after {} s ({})", timeout.as_secs(), describe())))
            }
            None if now >= self.fewest_at + STALL_TIMEOUT => Err(CliError::failed(format!(
                "it is not empty ({}), and no client has left for {} s: see its log. SIGTERM stops it within drain.deadline",
                describe(),
                STALL_TIMEOUT.as_secs()
            ))),
            _ => Ok(false),
        }
    }
}

/// Counts a node's sockets plus the WebSockets it proxies. `None` if it does not respond.
pub fn connections(node: &NodeStatus) -> Option<usize> {
    Some(node.sockets? + node.relayed.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a node with these socket counts, one minute apart, and returns the last result.
    fn follow(timeout: Option<u64>, sockets: &[usize]) -> Result<bool, String> {
        let status = |sockets| NodeStatus { sockets: Some(sockets), ..NodeStatus::default() };
        let started = Instant::now();
        let mut progress = DrainProgress::new(&status(sockets[0]), timeout.map(Duration::from_secs), started);
        let mut is_empty = false;
        for (minute, left) in sockets.iter().enumerate() {
            let now = started + Duration::from_secs(60 * minute as u64);
            is_empty = progress.observe(&status(*left), now, |_| {}).map_err(|error| error.to_string())?;
        }
        Ok(is_empty)
    }

    #[test]
    fn drain_may_last_as_long_as_clients_keep_leaving() {
        assert_eq!(follow(None, &[5, 4, 3, 2, 1, 1]), Ok(false));
        assert_eq!(follow(None, &[5, 4, 3, 2, 1, 0]), Ok(true));
        assert!(
            follow(None, &[5, 4, 5, 4]).is_err_and(|why| why.contains("(4 sockets), and no client has left for 90 s"))
        );
    }

    #[test]
    fn given_timeout_limits_the_whole_drain() {
        assert_eq!(follow(Some(100), &[5, 4, 3]), Err("it is not empty after 100 s (3 sockets)".to_owned()));
        assert_eq!(follow(Some(600), &[5, 5, 5, 5, 0]), Ok(true));
    }
}
