//! Keys from all files and URLs that `jwt.keys` names. They are reloaded when they change.
//!
//! Invariants:
//! - Keys stay in use until there are new ones. A broken file, or a URL that does not respond, removes none.
//! - Fetches of URLs are rate-limited, whatever tokens clients send.
//! - A token that names an unknown key is refused permanently only if all URLs were fetched after the token arrived.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use moim_raft::user_file::{Content, FileWatcher, shown};
use parking_lot::{RwLock, RwLockReadGuard};
use ring::digest::{SHA256, digest};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    claims::SignedClaims,
    key::{KeyPrint, TokenKey},
    key_file,
    token::{self, TokenRefusal},
};
use crate::{config::service, http_client::HttpClient};

/// Interval at which the files are polled, and the age of the keys from URLs is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between two fetches of the URLs, unless a token names an unknown key.
const REFRESH: Duration = Duration::from_secs(300);
/// Delay before the next fetch after one of the URLs has failed.
const RETRY: Duration = Duration::from_secs(30);
/// Rate limit: shortest interval between two fetches that tokens cause, whatever keys they name.
const PACE: Duration = Duration::from_secs(10);
/// Timeout of one fetch.
const ANSWER: Duration = Duration::from_secs(5);
/// Largest size of a response, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// All files and URLs, with their keys.
#[derive(Default)]
pub struct Keyring {
    /// The files, then the URLs.
    sources: RwLock<Vec<KeySource>>,
    watcher: FileWatcher,
    /// The URLs, each with its index in `sources`.
    addresses: Vec<(usize, Address)>,
    /// State of the last fetch of the URLs. The lock is held during a fetch.
    reading: Mutex<LastRead>,
    /// Notified when a key is removed from its file.
    lost_key: Notify,
}

/// State of the last fetch of the URLs.
#[derive(Default)]
struct LastRead {
    begun: Option<Instant>,
    /// Time at which a token last caused a fetch.
    caused: Option<Instant>,
    has_failed: bool,
}

/// A file or a URL, and the keys that it held last.
struct KeySource {
    name: String,
    keys: Vec<TokenKey>,
    /// Result of the last check, so that each change is applied and logged once.
    found: FoundKeys,
    /// True if that check found usable keys.
    is_usable: bool,
}

struct Address {
    uri: Uri,
    client: HttpClient,
}

#[derive(PartialEq)]
enum FoundKeys {
    Content(Vec<u8>),
    Nothing(String),
}

impl Keyring {
    /// Loads the key files and checks the URLs. `plain_http` allows URLs that begin with `http://`.
    ///
    /// # Errors
    /// If a file holds no usable key, or a URL is invalid. The text names it, and says what to do.
    pub fn open(names: &[String], plain_http: bool) -> Result<Self, String> {
        let (mut sources, mut addresses) = (Vec::new(), Vec::new());
        // Files come first, because a key that is also in a file counts as the file's.
        let (uris, files): (Vec<&String>, Vec<&String>) = names.iter().partition(|name| name.contains("://"));
        let watcher = FileWatcher::open(files.iter().map(Into::into).collect(), POLL_INTERVAL);
        for (name, content) in files.into_iter().zip(watcher.contents()) {
            let keys = content.clone().and_then(|content| read(name, &content));
            let keys = keys.map_err(|why| format!("jwt.keys: {}: {why}", shown(name.as_ref())))?;
            sources.push(KeySource { name: name.clone(), keys, found: FoundKeys::of(content), is_usable: true });
        }
        for name in uris {
            let address =
                Address::new(name, plain_http).map_err(|why| format!("jwt.keys: {}: {why}", without_query(name)));
            addresses.push((sources.len(), address?));
            let found = FoundKeys::Nothing(String::new());
            sources.push(KeySource { name: name.clone(), keys: Vec::new(), found, is_usable: false });
        }
        Ok(Self { sources: RwLock::new(sources), watcher, addresses, ..Self::default() })
    }

    /// Returns the claims of a token that one of the keys has signed. If none has, the URLs are fetched first, because
    /// they may have new keys. A new key may have no `kid`, so a wrong signature can indicate one too.
    pub async fn claims(&self, token: &str) -> Result<SignedClaims, TokenRefusal> {
        match self.known(token) {
            Err(why) if may_be_of_new_key(&why) && !self.addresses.is_empty() => {
                // Boxed, because otherwise every task would reserve memory for this future.
                let has_read = Box::pin(self.read_addresses(Instant::now(), true)).await;
                self.known(token)
                    .map_err(|why| if may_be_of_new_key(&why) && !has_read { TokenRefusal::NoKeys } else { why })
            }
            known => known,
        }
    }

    fn known(&self, token: &str) -> Result<SignedClaims, TokenRefusal> {
        let sources = self.sources();
        let (json, key) = token::open_with(token, sources.iter().flat_map(|source| &source.keys))?;
        Ok(SignedClaims { json, is_of_service: key.is_published, key: (!key.is_published).then(|| key.print()) })
    }

    /// Waits until a key is removed from its file.
    pub async fn lost_key(&self) {
        self.lost_key.notified().await;
    }

    /// Short fingerprints of the keys in all files.
    pub fn prints(&self) -> Vec<KeyPrint> {
        let sources = self.sources();
        let keys = sources.iter().flat_map(|source| &source.keys);
        keys.filter(|key| !key.is_published).map(TokenKey::print).collect()
    }

    /// Fingerprint that is equal on nodes with the same keys in their files and the same URLs. Keys from URLs are left
    /// out, because the nodes fetch them at different times.
    pub fn fingerprint(&self) -> String {
        let sources = self.sources();
        let is_file = |index: usize| self.addresses.iter().all(|(of, _)| *of != index);
        let mut all: Vec<Vec<u8>> = sources
            .iter()
            .enumerate()
            .flat_map(|(index, source)| match is_file(index) {
                true => source.keys.iter().map(TokenKey::fingerprint).collect(),
                false => vec![source.name.clone().into_bytes()],
            })
            .collect();
        all.sort_unstable();
        all.dedup();
        digest(&SHA256, &all.concat()).as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Reloads the files and refreshes the keys from URLs. Never returns.
    pub async fn watch(&self) {
        // Each source logs its own errors, because a broken file must not hold back the others.
        let reload = |contents: &[Content]| {
            self.reload(contents);
            Ok(())
        };
        tokio::join!(self.watcher.clone().run(reload), self.refresh_addresses());
    }

    /// Fetches the URLs whenever their keys are too old. Returns if there is no URL.
    async fn refresh_addresses(&self) {
        while !self.addresses.is_empty() {
            let LastRead { begun, has_failed, .. } = *self.reading.lock().await;
            if begun.is_none_or(|begun| begun.elapsed() >= if has_failed { RETRY } else { REFRESH }) {
                self.read_addresses(Instant::now(), false).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reloads the keys of those files that have changed.
    pub(super) fn reload(&self, contents: &[Content]) {
        let before = self.prints();
        for (index, content) in contents.iter().enumerate() {
            self.renew(index, content.clone());
        }
        let now = self.prints();
        if before.iter().any(|key| !now.contains(key)) {
            self.lost_key.notify_one();
        }
    }

    /// Fetches the URLs, unless another task has begun to do so since `wanted`. Returns true if all of them have
    /// responded with keys.
    async fn read_addresses(&self, wanted: Instant, for_token: bool) -> bool {
        let mut last = self.reading.lock().await;
        if last.begun.is_none_or(|begun| begun < wanted) {
            if for_token {
                if let Some(caused) = last.caused {
                    sleep_until(caused + PACE).await;
                }
                last.caused = Some(Instant::now());
            }
            last.begun = Some(Instant::now());
            last.has_failed = false;
            for (index, address) in &self.addresses {
                last.has_failed |= !self.renew(*index, address.read().await);
            }
        }
        !last.has_failed
    }

    fn renew(&self, index: usize, content: Result<Vec<u8>, String>) -> bool {
        let mut sources = self.sources.write();
        sources[index].renew(content)
    }

    fn sources(&self) -> RwLockReadGuard<'_, Vec<KeySource>> {
        self.sources.read()
    }
}

fn may_be_of_new_key(why: &TokenRefusal) -> bool {
    matches!(why, TokenRefusal::UnknownKey | TokenRefusal::Algorithm | TokenRefusal::Signature)
}

impl KeySource {
    /// Loads the keys in `content`, if it has changed and can be used. Returns true if it holds usable keys.
    fn renew(&mut self, content: Result<Vec<u8>, String>) -> bool {
        let found = FoundKeys::of(&content);
        if found == self.found {
            return self.is_usable;
        }
        self.found = found;
        let name = without_query(&self.name);
        let keys = content.and_then(|content| read(name, &content));
        self.is_usable = keys.is_ok();
        match keys {
            Ok(keys) => {
                tracing::info!("jwt.keys: {name} has changed, and its keys are in use from now on: {}", keys.len());
                self.keys = keys;
            }
            Err(why) if self.keys.is_empty() => {
                tracing::error!(
                    "jwt.keys: {name}: {why}. Clients with tokens of these keys cannot connect until it can be read"
                );
            }
            Err(why) => tracing::warn!("jwt.keys: {name}: {why}. The keys that it held before stay in use"),
        }
        self.is_usable
    }
}

/// Strips the query from a URL for the log, because it can hold a password.
fn without_query(name: &str) -> &str {
    match name.split_once('?') {
        Some((address, _)) if name.contains("://") => address,
        _ => name,
    }
}

impl Address {
    fn new(text: &str, plain_http: bool) -> Result<Self, String> {
        let uri = service::address(text).map_err(|why| format!("it {why}"))?;
        if !service::is_private(&uri) && !plain_http {
            return Err(
                "a response over http:// can be changed in transit, and have keys of somebody else: write https://, or set \
                 jwt.plain-http in a network that nobody else can change"
                    .to_owned(),
            );
        }
        Ok(Self { client: HttpClient::from_env(&uri)?, uri })
    }

    async fn read(&self) -> Result<Vec<u8>, String> {
        let request = Request::get(&self.uri).body(Full::new(Bytes::new())).map_err(|error| error.to_string())?;
        let answer = timeout(ANSWER, self.client.fetch(request, ANSWER_BYTES_MAX)).await;
        match answer.map_err(|_| format!("no response within {} s", ANSWER.as_secs()))?? {
            // Everybody can read the page at this URL. If it were used as a secret, anybody could sign tokens with it.
            (StatusCode::OK, body) if !key_file::is_public_form(&body) => {
                Err("its response is neither a JWKS nor PEM".to_owned())
            }
            (StatusCode::OK, body) => Ok(body.to_vec()),
            (status, _) => Err(format!("status {}", status.as_u16())),
        }
    }
}

impl FoundKeys {
    fn of(content: &Result<Vec<u8>, String>) -> Self {
        match content {
            Ok(content) => Self::Content(digest(&SHA256, content).as_ref().to_vec()),
            Err(why) => Self::Nothing(why.clone()),
        }
    }
}

/// Reads the public halves of the keys. A node signs nothing, so it keeps no private half.
fn read(name: &str, content: &[u8]) -> Result<Vec<TokenKey>, String> {
    let mut keys = key_file::read(content)?;
    if name.contains("://") {
        // Everybody can read what a URL publishes, and could sign tokens with a secret in it.
        keys.retain(|key| !key.is_secret());
        keys.iter_mut().for_each(|key| key.is_published = true);
        if keys.is_empty() {
            return Err("it publishes nothing but a secret (kty oct), which everybody can read".to_owned());
        }
    }
    // `count` goes through all keys, so that each private half is deleted, not only the first.
    if keys.iter_mut().filter_map(|key| key.forget_private().then_some(())).count() > 0 {
        tracing::warn!(
            "jwt.keys: {name} holds a private key, with which anybody who reads it can sign tokens. moim needs the public half \
             alone: \"openssl pkey -in FILE -pubout\" writes it"
        );
    }
    Ok(keys)
}
