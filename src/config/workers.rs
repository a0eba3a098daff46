//! The `workers` settings, which assign namespaces to the application's Socket.IO processes instead of the chat.

use std::time::Duration;

use super::{ExplicitDefaults, FullConfig};
use crate::client::accept::origins::LOOPBACK_ORIGINS;

/// What `*` expands to.
const ALL_NAMESPACES: [&str; 2] = ["/", "/{*name}"];

/// Settings for the application's Socket.IO processes: see [`workers`](crate::workers).
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Workers {
    /// Names and patterns of the namespaces that workers serve. `*` stands for all.
    pub namespaces: Vec<String>,
    /// How long a client waits for a worker.
    pub timeout: Duration,
    /// Maximum bytes of client events queued for workers, per node.
    pub backlog: usize,
}

impl FullConfig {
    /// The workers' namespaces and patterns, with `*` expanded.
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

    pub(crate) fn chat_namespaces(&self) -> Vec<String> {
        if !self.has_chat() {
            return Vec::new();
        }
        let worker_namespaces = self.worker_namespaces();
        self.namespaces.iter().filter(|ns| !worker_namespaces.contains(ns)).cloned().collect()
    }

    /// False if the node only serves workers. It then needs no `auth`, because workers authenticate their clients.
    pub fn has_chat(&self) -> bool {
        self.auth.is_some() || self.workers.namespaces.is_empty()
    }

    /// True if `origins` is unset, so that the workers' `cors` option applies.
    pub(crate) fn program_decides_origins(&self, defaults: &ExplicitDefaults) -> bool {
        !defaults.has_origins && (self.origins == ["*"] || self.origins == [LOOPBACK_ORIGINS])
    }

    pub(super) fn check_worker_settings(&self) -> Result<(), String> {
        if self.workers.timeout.is_zero() {
            Err("workers.timeout must be longer than 0s, or no client could wait for a worker".to_owned())
        } else {
            Ok(())
        }
    }
}
