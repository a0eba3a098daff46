//! Holds the token keys from all files and URLs in `jwt.keys`, and reloads them when they change.
//!
//! Invariants:
//! - Keys stay in use until they are replaced. A broken file or an unresponsive URL removes none.
//! - A deleted file's keys are revoked, but only once it has stayed deleted for a while and another source has usable
//!   keys. A node starts without such a file and only warns, because it cannot tell a deleted file from a mistyped
//!   name.
//! - URL fetches are rate-limited, whatever tokens clients send.
//! - A token that names an unknown key is refused permanently only if all URLs were fetched after the token arrived.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use moim_raft::user_file::{FileWatcher, redacted_path};
use parking_lot::{RwLock, RwLockReadGuard};
use ring::digest::{SHA256, digest};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    claims::SignatureCheckedClaims,
    key_file::{self, KeySet},
    token::{self, TokenRefusal},
    token_key::{ShortKeyFingerprint, TokenKey},
};
use crate::{
    config::{backend_urls, comparison::url_origin},
    http_client::{HttpClient, status_and_body},
};

const KEY_FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Consecutive polls that must find a file deleted before its keys are revoked. Some tools delete a file to rewrite it.
pub(super) const DELETION_DEBOUNCE_POLLS: u32 = 4;
const KEY_URL_DUE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the URLs are fetched, unless a token names an unknown key.
const KEY_URL_REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Delay before the next fetch after a URL failed. It does not apply while some URL has no keys yet.
const KEY_FETCH_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Minimum interval between fetches that tokens trigger, whatever keys they name.
const KEY_FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
const KEY_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const KEY_RESPONSE_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub struct Keyring {
    /// The files, then the URLs.
    sources: RwLock<Vec<KeySource>>,
    /// The key files as they were at startup. Polling updates a clone of this watcher.
    files_at_startup: FileWatcher,
    /// The URLs, each with its index in `sources`.
    urls: Vec<(usize, JwksEndpoint)>,
    /// Locked for the duration of a fetch.
    last_fetch: Mutex<LastKeyFetch>,
    /// A latch, set by cancelling it after the first poll of the files.
    first_poll_done: CancellationToken,
    key_removed: Notify,
    /// Caches [`Keyring::fingerprint`] until the next poll of the files.
    fingerprint: RwLock<OnceLock<String>>,
}

pub struct MissingKeys {
    pub why: String,
    /// True if the node has no key at all.
    pub are_all: bool,
}

#[derive(Default)]
struct LastKeyFetch {
    begun: Option<Instant>,
    /// When a token last triggered a fetch.
    token_triggered_at: Option<Instant>,
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchTrigger {
    Schedule,
    Token,
}

/// A file or URL, with the last usable keys that it held.
#[derive(Default)]
struct KeySource {
    name: String,
    keys: Vec<TokenKey>,
    /// One warning for each of its unusable signing keys.
    key_warnings: Vec<String>,
    /// Lets each change be applied and logged once. `None` for a URL that has not been fetched yet.
    last_read: Option<ReadOutcome>,
    /// Why the last read found no usable keys.
    failure: Option<String>,
    /// Consecutive polls that found the file deleted while another source had usable keys.
    deleted_polls: u32,
}

struct JwksEndpoint {
    uri: Uri,
    client: HttpClient,
}

#[derive(PartialEq)]
enum ReadOutcome {
    Content { digest: Vec<u8> },
    Failed { why: String },
}

impl Keyring {
    /// Loads the key files and checks the URLs. `plain_http` allows URLs that begin with `http://`.
    ///
    /// # Errors
    /// If a file has no usable key or a URL is invalid. The error names it and says what to do. A deleted file is an
    /// error only if there is no other source.
    pub fn open(names: &[String], plain_http: bool) -> Result<Self, String> {
        let mut sources = Vec::new();
        let mut urls = Vec::new();
        // Files come first, so that a key found in both a file and a URL counts as the file's.
        let (url_names, paths): (Vec<&String>, Vec<&String>) = names.iter().partition(|name| name.contains("://"));
        let watcher = FileWatcher::open(paths.iter().map(PathBuf::from).collect(), KEY_FILE_POLL_INTERVAL);
        let has_undeleted_source = !url_names.is_empty() || (0..paths.len()).any(|index| !watcher.is_deleted(index));

        for (index, content) in watcher.contents().iter().enumerate() {
            let name = redacted_path(&watcher.files()[index]);
            let is_deleted = watcher.is_deleted(index);
            let parsed = content.clone().and_then(|content| parse_public_keys(&name, &content));
            let (KeySet { keys, warnings: key_warnings }, failure) = match parsed {
                Ok(keys) => (keys, None),
                Err(why) if is_deleted && has_undeleted_source => (KeySet::default(), Some(why)),
                Err(why) if is_deleted && paths.len() > 1 => {
                    return Err(format!(
                        "jwt.keys: {name}: {why}. Its other files are missing too: restore the one with the current key"
                    ));
                }
                Err(why) => return Err(format!("jwt.keys: {name}: {why}")),
            };
            sources.push(KeySource {
                name,
                keys,
                key_warnings,
                last_read: Some(ReadOutcome::of(content)),
                failure,
                deleted_polls: 0,
            });
        }

        for name in url_names {
            let endpoint = JwksEndpoint::new(name, plain_http)
                .map_err(|why| format!("jwt.keys: {}: {why}", strip_url_query(name)))?;
            urls.push((sources.len(), endpoint));
            sources.push(KeySource { name: name.clone(), ..KeySource::default() });
        }

        let keyring = Self { sources: RwLock::new(sources), files_at_startup: watcher, urls, ..Self::default() };
        keyring.file_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(keyring)
    }

    /// Returns the claims of a token signed by one of the keys. If no key matches, refetches the URLs and tries again.
    pub async fn verify_token(&self, token: &str) -> Result<SignatureCheckedClaims, TokenRefusal> {
        // A refusal is permanent, so wait for the first poll: a file may have been missing only briefly at startup.
        if !self.first_poll_done.is_cancelled()
            && self.was_any_file_missing_at_startup()
            && self.verify_with_known_keys(token).is_err_and(|why| may_need_new_key(&why))
        {
            _ = Box::pin(timeout(2 * KEY_FILE_POLL_INTERVAL, self.first_poll_done.cancelled())).await;
        }
        match self.verify_with_known_keys(token) {
            Err(why) if may_need_new_key(&why) && self.has_urls() => {
                // Boxed, because otherwise every task would reserve memory for this future.
                let are_keys_current = Box::pin(self.fetch_urls(Instant::now(), FetchTrigger::Token)).await;
                match self.verify_with_known_keys(token) {
                    // A URL that failed may have the key, so the client must retry.
                    Err(why) if may_need_new_key(&why) && !are_keys_current => Err(TokenRefusal::NoKeys),
                    result => result,
                }
            }
            result => result,
        }
    }

    fn was_any_file_missing_at_startup(&self) -> bool {
        (0..self.file_count()).any(|index| self.files_at_startup.is_deleted(index))
    }

    fn verify_with_known_keys(&self, token: &str) -> Result<SignatureCheckedClaims, TokenRefusal> {
        let sources = self.sources();
        let (json, key) = token::verify_token_with_signer(token, sources.iter().flat_map(|source| &source.keys))?;
        Ok(SignatureCheckedClaims {
            json,
            is_key_published: key.is_published,
            key: (!key.is_published).then(|| key.short_fingerprint()),
        })
    }

    /// Describes the first URL that has never given this process any keys.
    pub fn missing_keys(&self) -> Option<MissingKeys> {
        let sources = self.sources();
        let source = sources.iter().skip(self.file_count()).find(|source| source.keys.is_empty())?;
        let why = match &source.last_read {
            None => "it has not responded yet",
            Some(ReadOutcome::Failed { why }) => why,
            Some(ReadOutcome::Content { .. }) => "its response has no usable key",
        };
        Some(MissingKeys {
            why: format!(
                "jwt.keys: {}: {why}. Clients with tokens signed by these keys cannot connect until it can be read",
                url_origin(&source.name)
            ),
            are_all: sources.iter().all(|source| source.keys.is_empty()),
        })
    }

    /// True if `url` is a configured source that has never given this process any keys.
    pub fn lacks_keys_of(&self, url: &str) -> bool {
        self.sources().iter().any(|source| source.name == url && source.keys.is_empty())
    }

    /// True if this file's keys survive only in memory, because of a fault such as a missing volume.
    pub fn keeps_keys_of_lost_file(&self, file: &Path) -> bool {
        let is_lost = |source: &KeySource| {
            let is_being_revoked = source.deleted_polls > 0;
            !source.is_usable() && !source.keys.is_empty() && !is_being_revoked
        };
        self.sources().iter().any(|source| source.name == redacted_path(file) && is_lost(source))
    }

    pub fn has_urls(&self) -> bool {
        !self.urls.is_empty()
    }

    /// Returns a warning for each missing or broken file, and for each unusable key in a file.
    pub fn file_warnings(&self) -> Vec<String> {
        let sources = self.sources();
        let files = sources.iter().take(self.file_count());
        files.flat_map(|file| file.file_warning().into_iter().chain(file.key_warnings.clone())).collect()
    }

    /// Waits until a key is removed from its file, or revoked because the file was deleted.
    pub async fn wait_for_key_removal(&self) {
        self.key_removed.notified().await;
    }

    pub fn file_fingerprints(&self) -> Vec<ShortKeyFingerprint> {
        let sources = self.sources();
        let keys = sources.iter().flat_map(|source| &source.keys);
        keys.filter(|key| !key.is_published).map(TokenKey::short_fingerprint).collect()
    }

    /// Returns a fingerprint that is equal on nodes with the same file keys and the same URLs. Keys from URLs are
    /// excluded, because nodes fetch them at different times.
    pub fn fingerprint(&self) -> String {
        self.fingerprint.read().get_or_init(|| self.hash_keys()).clone()
    }

    fn hash_keys(&self) -> String {
        let sources = self.sources();
        let (files, urls) = sources.split_at(self.file_count());
        let file_keys = files.iter().flat_map(|file| &file.keys).map(TokenKey::fingerprint);
        let mut parts: Vec<Vec<u8>> = file_keys.chain(urls.iter().map(|url| url.name.clone().into_bytes())).collect();
        parts.sort_unstable();
        parts.dedup();
        digest(&SHA256, &parts.concat()).as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Reloads the files and refreshes the keys from URLs. Never returns.
    pub async fn watch_key_sources(&self) {
        let reload_files = self.files_at_startup.clone().report_each_poll(|watcher| self.reload_key_files(watcher));
        tokio::join!(reload_files, self.fetch_urls_periodically());
    }

    async fn fetch_urls_periodically(&self) {
        if !self.has_urls() {
            return;
        }
        loop {
            let LastKeyFetch { begun, has_failed, .. } = *self.last_fetch.lock().await;
            let interval = if has_failed { KEY_FETCH_RETRY_DELAY } else { KEY_URL_REFRESH_INTERVAL };
            let is_due = begun.is_none_or(|begun| begun.elapsed() >= interval);
            if is_due || self.missing_keys().is_some() {
                self.fetch_urls(Instant::now(), FetchTrigger::Schedule).await;
            }
            sleep(KEY_URL_DUE_CHECK_INTERVAL).await;
        }
    }

    /// Applies one poll of the files: reloads changed ones, and revokes the keys of deleted ones.
    pub(super) fn reload_key_files(&self, watcher: &FileWatcher) {
        let keys_before = self.file_fingerprints();
        for (index, content) in watcher.contents().iter().enumerate() {
            self.update_source(index, content.clone());
        }
        let has_usable_source = self.sources().iter().any(KeySource::is_usable);
        for (index, source) in self.sources.write()[..self.file_count()].iter_mut().enumerate() {
            let counts_as_deleted = watcher.is_deleted(index) && has_usable_source;
            source.debounce_deletion(counts_as_deleted);
        }
        *self.fingerprint.write() = OnceLock::new();
        self.first_poll_done.cancel();
        let keys_after = self.file_fingerprints();
        if keys_before.iter().any(|key| !keys_after.contains(key)) {
            self.key_removed.notify_one();
        }
    }

    /// Fetches the URLs, unless another task has started a fetch since `requested_at`. Returns true if all of them
    /// returned keys.
    async fn fetch_urls(&self, requested_at: Instant, trigger: FetchTrigger) -> bool {
        let mut last = self.last_fetch.lock().await;
        if last.begun.is_some_and(|begun| begun >= requested_at) {
            return !last.has_failed;
        }
        if trigger == FetchTrigger::Token {
            // The lock is held during this wait, so all tokens that arrive meanwhile share the fetch below.
            if let Some(previous) = last.token_triggered_at {
                sleep_until(previous + KEY_FETCH_INTERVAL_MIN).await;
            }
            last.token_triggered_at = Some(Instant::now());
        }

        last.begun = Some(Instant::now());
        last.has_failed = false;
        for (index, endpoint) in &self.urls {
            let is_usable = self.update_source(*index, endpoint.fetch().await);
            if !is_usable {
                last.has_failed = true;
            }
        }
        !last.has_failed
    }

    fn update_source(&self, index: usize, content: Result<Vec<u8>, String>) -> bool {
        let mut sources = self.sources.write();
        sources[index].update(content)
    }

    fn file_count(&self) -> usize {
        self.files_at_startup.files().len()
    }

    fn sources(&self) -> RwLockReadGuard<'_, Vec<KeySource>> {
        self.sources.read()
    }
}

/// Checks that a URL returns keys, without keeping them.
///
/// # Errors
/// If it returns none. The error omits the URL's path and query.
pub async fn check_key_url(url: &str, plain_http: bool) -> Result<(), String> {
    let keys = async { parse_public_keys(strip_url_query(url), &JwksEndpoint::new(url, plain_http)?.fetch().await?) };
    keys.await.map(drop).map_err(|why| format!("jwt.keys: {}: {why}", url_origin(url)))
}

/// A wrong signature counts too, because a new key may have no `kid` that would mark it as unknown.
fn may_need_new_key(why: &TokenRefusal) -> bool {
    matches!(why, TokenRefusal::UnknownKey | TokenRefusal::Algorithm | TokenRefusal::Signature)
}

impl KeySource {
    /// Loads the keys in `content`, if it has changed and can be used. Returns true if it holds usable keys.
    fn update(&mut self, content: Result<Vec<u8>, String>) -> bool {
        let read = Some(ReadOutcome::of(&content));
        if read == self.last_read {
            return self.is_usable();
        }
        self.last_read = read;
        let name = strip_url_query(&self.name);
        let keys = content.and_then(|content| parse_public_keys(name, &content));
        self.failure = keys.as_ref().err().cloned();
        match keys {
            Ok(KeySet { keys, warnings }) => {
                tracing::info!("jwt.keys: {name} has changed, and its keys are now in use: {}", keys.len());
                warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                self.keys = keys;
                self.key_warnings = warnings;
            }
            Err(why) if self.keys.is_empty() => {
                tracing::error!(
                    "jwt.keys: {name}: {why}. Clients with tokens signed by these keys cannot connect until it can be \
                     read"
                );
            }
            Err(why) => tracing::warn!("jwt.keys: {name}: {why}. Its previous keys stay in use"),
        }
        self.is_usable()
    }

    /// True if the last read found keys. An unusable source may still hold earlier ones.
    fn is_usable(&self) -> bool {
        self.last_read.is_some() && self.failure.is_none()
    }

    /// Records one poll of a file, and revokes its keys once it has stayed deleted.
    fn debounce_deletion(&mut self, counts_as_deleted: bool) {
        self.deleted_polls = if counts_as_deleted { self.deleted_polls.saturating_add(1) } else { 0 };
        if self.deleted_polls >= DELETION_DEBOUNCE_POLLS && !self.keys.is_empty() {
            tracing::warn!(
                "jwt.keys: {} was deleted, so its keys are no longer accepted. Remove it from the setting",
                self.name
            );
            self.keys.clear();
            self.key_warnings.clear();
        }
    }

    fn file_warning(&self) -> Option<String> {
        let name = &self.name;
        let why = self.failure.as_ref()?;
        Some(if self.keys.is_empty() {
            format!(
                "jwt.keys names {name}, which provides no key: {why}. Correct the name, or remove it from the setting \
                 if its key was retired"
            )
        } else {
            format!("jwt.keys names {name}, which cannot be used: {why}. Its previous keys stay in use")
        })
    }
}

/// Strips the query from a URL for logging, because it may contain a password.
fn strip_url_query(name: &str) -> &str {
    match name.split_once('?') {
        Some((endpoint, _)) if name.contains("://") => endpoint,
        _ => name,
    }
}

impl JwksEndpoint {
    fn new(text: &str, plain_http: bool) -> Result<Self, String> {
        let uri = backend_urls::parse_url_setting(text).map_err(|why| format!("it {why}"))?;
        if !backend_urls::is_https_or_loopback(&uri) && !plain_http {
            return Err(
                "keys fetched over http:// can be replaced in transit: use https://, or set jwt.plain-http on a \
                 trusted network"
                    .to_owned(),
            );
        }
        Ok(Self { client: HttpClient::from_env(&uri)?, uri })
    }

    async fn fetch(&self) -> Result<Vec<u8>, String> {
        let request = Request::get(&self.uri).body(Full::new(Bytes::new())).map_err(|error| error.to_string())?;
        let response = timeout(KEY_FETCH_TIMEOUT, self.client.fetch(request, KEY_RESPONSE_BYTES_MAX)).await;
        let response = response.map_err(|_| format!("no response within {} s", KEY_FETCH_TIMEOUT.as_secs()))?;
        match status_and_body(response.map_err(|error| error.why)?) {
            // Anyone can read this URL, so if its content were used as a secret, anyone could sign tokens.
            (StatusCode::OK, body) if !key_file::is_pem_or_json(&body) => {
                Err("its response is neither a JWKS nor PEM".to_owned())
            }
            (StatusCode::OK, body) => Ok(body.to_vec()),
            (status, _) => Err(format!("status {}", status.as_u16())),
        }
    }
}

impl ReadOutcome {
    fn of(content: &Result<Vec<u8>, String>) -> Self {
        match content {
            Ok(content) => Self::Content { digest: digest(&SHA256, content).as_ref().to_vec() },
            Err(why) => Self::Failed { why: why.clone() },
        }
    }
}

/// Parses the keys and discards their private halves, because a node never signs tokens. Keys from a URL are marked as
/// published.
fn parse_public_keys(name: &str, content: &[u8]) -> Result<KeySet, String> {
    let KeySet { mut keys, warnings } = key_file::parse_key_set(content)?;
    if name.contains("://") {
        // Anyone can read a published secret, and could sign tokens with it.
        keys.retain(|key| !key.is_secret());
        keys.iter_mut().for_each(|key| key.is_published = true);
        if keys.is_empty() {
            return Err("it publishes only a secret (kty oct), which anyone can read".to_owned());
        }
    }
    let mut had_private_key = false;
    for key in &mut keys {
        had_private_key |= key.forget_private();
    }
    if had_private_key {
        tracing::warn!(
            "jwt.keys: {name} contains a private key, with which anybody who reads it can sign tokens. moim only needs \
             the public key: \"openssl pkey -in FILE -pubout\" writes it"
        );
    }
    Ok(KeySet { keys, warnings: warnings.iter().map(|warning| format!("jwt.keys: {name}: {warning}")).collect() })
}
