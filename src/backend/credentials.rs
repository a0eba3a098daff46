//! The secret and header files that a node uses to authenticate to the application's backend.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use http::{HeaderName, HeaderValue};
use moim_raft::user_file::FileWatcher;

use super::{header_file::HeaderFile, signature::RequestSigner};
use crate::config::{FullConfig, comparison};

/// A fingerprint is so short that it cannot confirm a guess at a password in the headers.
const FINGERPRINT_CHARS: usize = 3;

#[derive(Default)]
pub struct BackendCredentials {
    pub signer: Arc<RequestSigner>,
    /// Headers for `backend.url` and `hook.url`.
    pub headers: Arc<HeaderFile>,
    /// Headers for `webhook.url`, if it has its own.
    webhook_headers: Option<Arc<HeaderFile>>,
}

impl BackendCredentials {
    /// # Errors
    /// If a file is unusable.
    pub fn open(FullConfig { backend, webhook, .. }: &FullConfig) -> Result<Self, String> {
        let webhook_headers =
            webhook.headers_file.as_deref().map(|file| HeaderFile::read("webhook.headers-file", Some(file)));
        Ok(Self {
            signer: Arc::new(RequestSigner::open(&backend.secret_file)?),
            headers: Arc::new(HeaderFile::read("backend.headers-file", backend.headers_file.as_deref())?),
            webhook_headers: webhook_headers.transpose()?.map(Arc::new),
        })
    }

    pub fn webhook_headers(&self) -> &Arc<HeaderFile> {
        self.webhook_headers.as_ref().unwrap_or(&self.headers)
    }

    /// Tells nodes apart whose requests to `backend.url` and `hook.url` have different credentials. Empty without any.
    pub fn fingerprint(&self) -> String {
        if self.signer.watcher.files().is_empty() && self.headers.watcher.files().is_empty() {
            return String::new();
        }
        let mut headers = self.headers.headers();
        headers.extend(self.signer.headers("", Duration::ZERO, ""));
        let line = |(name, value): (&HeaderName, &HeaderValue)| format!("{name}: {:?}\n", value.as_bytes());
        let lines: BTreeSet<_> = headers.iter().map(line).collect();
        comparison::fingerprint(&String::from_iter(lines)).chars().take(FINGERPRINT_CHARS).collect()
    }

    /// Returns a warning for each setting whose files are currently unusable.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let webhook_watcher = self.webhook_headers.as_ref().map(|file| &file.watcher);
        let watchers = [&self.signer.watcher, &self.headers.watcher].into_iter().chain(webhook_watcher);
        watchers
            .filter_map(FileWatcher::reload_error)
            .map(|why| format!("{why}. The previous content stays in use, but this node would fail to restart"))
    }

    /// Reloads the files when they change. Never returns.
    pub async fn watch(&self) {
        let watch_webhook_headers = async {
            if let Some(file) = &self.webhook_headers {
                file.watch().await;
            }
        };
        tokio::join!(self.signer.watch(), self.headers.watch(), watch_webhook_headers);
    }
}
