//! The settings `workers`.

use std::time::Duration;

use super::{ExplicitDefaults, FullConfig};

/// The names and the pattern that `*` stands for.
const ALL_NAMESPACES: [&str; 2] = ["/", "/{*name}"];

/// The application's own Socket.IO processes: see [`workers`](crate::workers).
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Workers {
    /// Names and patterns of the namespaces that workers serve. `*` stands for all.
    pub namespaces: Vec<String>,
    /// Time for which a client waits for a worker.
    pub timeout: Duration,
    /// Bytes of clients' events that may wait for workers on one node.
    pub backlog: usize,
}

impl FullConfig {
    /// Names and patterns of the namespaces that workers serve.
    pub(crate) fn worker_namespaces(&self) -> Vec<String> {
        let mut all = self.workers.namespaces.clone();
        if all.iter().any(|ns| ns == "*") {
            all.retain(|ns| ns != "*");
            all.extend(ALL_NAMESPACES.map(str::to_owned));
        }
        all.sort();
        all.dedup();
        all
    }

    /// Names and patterns of the chat's namespaces.
    pub(crate) fn chat_namespaces(&self) -> Vec<String> {
        if !self.has_chat() {
            return Vec::new();
        }
        let worker_namespaces = self.worker_namespaces();
        self.namespaces.iter().filter(|ns| !worker_namespaces.contains(ns)).cloned().collect()
    }

    /// False for a node that only serves workers. It needs no `auth`, because they authenticate their own clients.
    pub fn has_chat(&self) -> bool {
        self.auth.is_some() || self.workers.namespaces.is_empty()
    }

    /// True if the operator has not set `origins`, so that the option `cors` of the workers' program decides.
    pub(crate) fn program_decides_origins(&self, defaults: &ExplicitDefaults) -> bool {
        !defaults.has_origins && self.origins == Self::default().origins
    }

    pub(super) fn check_worker_settings(&self) -> Result<(), String> {
        if self.workers.timeout.is_zero() {
            Err("workers.timeout must be longer than 0s, or no client could wait for a worker".to_owned())
        } else {
            Ok(())
        }
    }
}
