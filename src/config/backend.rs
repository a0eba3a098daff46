//! The `backend` and `webhook` settings, and their validation.

use std::{path::PathBuf, time::Duration};

use moim_raft::command::cluster_event_types;

use super::{FullConfig, backend_urls::parse_url_setting, value};
use crate::protocol::reserved_names::is_reserved_event_name;

const CHECKABLE_EVENTS: [&str; 4] = ["message", "edit", "react", "join"];

/// The application's [backend](crate::backend), which checks or handles client events.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Backend {
    /// Empty if there is no backend.
    pub url: String,
    /// Chat events that the backend allows, refuses or changes.
    pub check: Vec<String>,
    /// Events that the backend handles.
    pub forward: Vec<String>,
    /// Files containing the secrets that sign requests to the backend and the webhook.
    pub secret_file: Vec<String>,
    /// A file with extra headers for requests to the backend, `hook.url` and the webhook.
    pub headers_file: Option<PathBuf>,
}

/// The endpoint that the cluster posts its events to.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Webhook {
    /// Empty if there is no webhook.
    pub url: String,
    /// The event types to deliver. If empty, all that concern rooms and users.
    pub events: Vec<String>,
    pub timeout: Duration,
    /// Maximum bytes of undelivered events. Beyond that, the oldest are dropped.
    pub backlog: usize,
    /// A file with headers to send to the webhook instead of the backend's.
    pub headers_file: Option<PathBuf>,
}

impl FullConfig {
    pub(super) fn check_backend_settings(&self) -> Result<(), String> {
        for (name, url) in [("backend.url", &self.backend.url), ("webhook.url", &self.webhook.url)] {
            if url.is_empty() {
                continue;
            }
            parse_url_setting(url).map_err(|why| format!("{name} {why}"))?;
            if self.backend.secret_file.is_empty() {
                return Err(format!(
                    "requests to {name} are signed: give all nodes the same --backend-secret-file, and share the \
                     secret with your backend. \"(umask 077; set -C; moim token secret > backend.secret)\" \
                     generates one"
                ));
            }
        }
        self.check_event_hooks().and_then(|()| self.check_webhook())
    }

    fn check_event_hooks(&self) -> Result<(), String> {
        let Backend { url, check, forward, .. } = &self.backend;
        let has_url = !url.is_empty();
        let has_events = !check.is_empty() || !forward.is_empty();
        if has_url != has_events {
            return Err(
                "--backend-url must be set together with the events to send to it: --backend-check, --backend-forward \
                 or both"
                    .to_owned(),
            );
        }
        if has_url && self.hook.timeout.is_zero() {
            return Err("hook.timeout must be longer than 0s, or your backend could never respond".to_owned());
        }
        if let Some(name) = check.iter().find(|name| !CHECKABLE_EVENTS.contains(&name.as_str())) {
            let all = CHECKABLE_EVENTS.join(", ");
            return Err(format!("backend.check: \"{name}\" cannot be checked; choose from {all}"));
        }
        if let Some(name) = forward.iter().find(|name| is_reserved_event_name(name) || name.starts_with("moim:")) {
            return Err(format!("backend.forward: \"{name}\" is reserved by moim or Socket.IO; choose another name"));
        }
        if let Some(name) = forward.iter().find(|name| name.contains('*')) {
            return Err(format!("backend.forward does not accept patterns such as \"{name}\"; list each event"));
        }
        let is_in_several_lists =
            |name: &&String| [check, forward, &self.relay].iter().filter(|list| list.contains(name)).count() > 1;
        match check.iter().chain(forward).find(is_in_several_lists) {
            Some(name) => Err(format!("\"{name}\" can be in only one of relay, backend.check and backend.forward")),
            None => Ok(()),
        }
    }

    fn check_webhook(&self) -> Result<(), String> {
        let Webhook { url, events, timeout, backlog, .. } = &self.webhook;
        if url.is_empty() {
            return if events.is_empty() { Ok(()) } else { Err("--webhook-events needs --webhook-url".to_owned()) };
        }
        // A leader change is not a command in the log, so the outbox cannot store it.
        let types: Vec<_> = cluster_event_types().into_iter().filter(|name| *name != "leader").collect();
        if let Some(name) = events.iter().find(|name| !types.contains(&name.as_str())) {
            return Err(format!(
                "webhook.events: a webhook cannot receive \"{name}\"; choose from {}",
                types.join(", ")
            ));
        }
        if timeout.is_zero() {
            return Err("webhook.timeout must be longer than 0s".to_owned());
        }
        if *backlog < 2 * self.limits.text {
            return Err(format!(
                "webhook.backlog ({}) must be at least twice limits.text",
                value::bytes::show(backlog)
            ));
        }
        Ok(())
    }
}
