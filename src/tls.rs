//! TLS for the client and admin ports: a certificate and key that are reloaded when their files change. [`peer`]
//! handles the certificates that nodes present to each other.
//!
//! Invariants:
//! - A new certificate applies only to new connections.
//! - The old certificate stays in use if the new files are unusable, or their certificate has expired.
//! - On the client port, a *renewal guard* also *holds back* a new certificate that clients would reject, but only
//!   until the old one expires.

pub(crate) mod acceptance;
pub mod certificate;
pub mod expiry;
pub mod peer;
mod renewal_guard;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use acceptance::{CertificateFlaw, CertificateSummary};
use expiry::CertificateExpiry;
use moim_raft::user_file::{self, FileReadResult, FileWatcher, redacted_path};
use parking_lot::{Mutex, RwLock};
use renewal_guard::RenewalGuard;
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

#[doc(hidden)]
pub use crate::aliases::tls::*;

const CERT_POLL_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// Who verifies a port's certificate, as named in warnings.
const PORT_CERT_VERIFIERS_TEXT: &str = "browsers";

/// A port's certificate and key. Cheap to clone.
#[derive(Clone)]
pub struct PortTls {
    cert_path: PathBuf,
    key_path: PathBuf,
    watcher: Arc<FileWatcher>,
    resolver: Arc<CertResolver>,
    expiry: CertificateExpiry,
    pub config: Arc<ServerConfig>,
}

#[derive(Debug)]
struct CertResolver {
    current: RwLock<Arc<CertifiedKey>>,
    /// Unset if any valid certificate may replace the current one.
    renewal_guard: OnceLock<Mutex<RenewalGuard>>,
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(guard) = self.renewal_guard.get()
            && let Some(name) = hello.server_name()
        {
            guard.lock().count_request(name);
        }
        Some(self.current.read().clone())
    }
}

impl fmt::Debug for PortTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({})", self.cert_path.display())
    }
}

impl PortTls {
    /// # Errors
    /// Says what is wrong with the files, and what to do about it.
    pub fn open(cert: &Path, key: &Path) -> Result<Self, String> {
        let expiry = CertificateExpiry::new(PORT_CERT_VERIFIERS_TEXT);
        let watcher = Arc::new(FileWatcher::open(vec![cert.to_owned(), key.to_owned()], CERT_POLL_INTERVAL));
        let first = parse_certified_key(cert, key, &watched_files_as_pem(&watcher, watcher.contents())?)?;
        let nothing_to_replace = || Ok(());
        expiry.install_certificate(cert, &first, nothing_to_replace)?;
        let resolver = Arc::new(CertResolver { current: RwLock::new(first), renewal_guard: OnceLock::new() });
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_no_client_auth()
            .with_cert_resolver(resolver.clone());
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            cert_path: cert.to_owned(),
            key_path: key.to_owned(),
            watcher,
            resolver,
            expiry,
            config: Arc::new(config),
        })
    }

    pub(crate) fn with_renewal_guard(self) -> Self {
        self.resolver.renewal_guard.get_or_init(|| Mutex::new(RenewalGuard::new(&self.certificates())));
        self
    }

    fn renewal_guard(&self) -> Option<&Mutex<RenewalGuard>> {
        self.resolver.renewal_guard.get()
    }

    /// Summarizes the certificate in use. `None` without a renewal guard.
    pub(crate) fn summary(&self) -> Option<CertificateSummary> {
        Some(self.renewal_guard()?.lock().accepted.clone())
    }

    /// Why clients that accept the current certificate would reject `next`. `None` if either has expired, because
    /// [`CertificateExpiry`] decides then.
    pub(crate) fn flaw_of(&self, next: &[CertificateDer<'_>]) -> Option<CertificateFlaw> {
        let guard = self.renewal_guard()?;
        if self.expiry.has_expired() || expiry::has_expired(next.first()?) {
            return None;
        }
        let next = CertificateSummary::of(next);
        guard.lock().flaw_of(&next)
    }

    pub(crate) fn renewal_warning(&self) -> Option<String> {
        let (_, flaw) = self.renewal_guard()?.lock().held_back.clone()?;
        Some(format!("{}; the old certificate stays in use", self.describe_flaw(&flaw)))
    }

    fn describe_flaw(&self, flaw: &CertificateFlaw) -> String {
        format!(
            "clients would reject the new certificate in {}: {flaw}. Correct the file or, if this is intended, run \"moim \
             rolling-restart --allow-refusals\"",
            self.cert_path.display()
        )
    }

    /// The certificate chain that is presented to new connections, leaf first.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.resolver.current.read().cert.clone()
    }

    pub fn expiry(&self) -> CertificateExpiry {
        self.expiry.clone()
    }

    pub async fn watch(&self) {
        let reloading = watch_certificate(&self.watcher, &self.expiry, |contents| self.reload(contents));
        tokio::join!(reloading, self.replace_at_expiry());
    }

    fn reload(&self, contents: &[String]) -> Result<(), String> {
        let next = parse_certified_key(&self.cert_path, &self.key_path, contents)?;
        if let Some(guard) = self.renewal_guard()
            && let Some(flaw) = self.flaw_of(&next.cert)
        {
            let why = self.describe_flaw(&flaw);
            guard.lock().held_back = Some((next, flaw));
            return Err(why);
        }
        self.install(&next)
    }

    /// Installs a held-back certificate once the current one has expired, since no client accepts that any more.
    async fn replace_at_expiry(&self) {
        let Some(guard) = self.renewal_guard() else { return };
        loop {
            tokio::time::sleep(CERT_POLL_INTERVAL).await;
            let held_back = {
                let mut guard = guard.lock();
                if self.expiry.has_expired() { guard.held_back.take() } else { None }
            };
            if let Some((next, _)) = held_back
                && let Err(why) = self.install(&next)
            {
                tracing::warn!("{why}");
            }
        }
    }

    fn install(&self, next: &Arc<CertifiedKey>) -> Result<(), String> {
        self.expiry.install_certificate(&self.cert_path, next, || {
            *self.resolver.current.write() = next.clone();
            Ok(())
        })?;
        if let Some(guard) = self.renewal_guard() {
            *guard.lock() = RenewalGuard::new(&next.cert);
        }
        tracing::info!(file = %self.cert_path.display(), "a new certificate is in use");
        Ok(())
    }
}

/// Calls `reload` with the files' contents whenever they change, and warns daily if the certificate in the first file
/// expires soon. Never returns.
async fn watch_certificate(
    watcher: &FileWatcher,
    expiry: &CertificateExpiry,
    reload: impl Fn(&[String]) -> Result<(), String>,
) {
    let reload_or_keep = |contents: &[FileReadResult]| {
        let reloaded = watched_files_as_pem(watcher, contents).and_then(|texts| reload(&texts));
        reloaded.map_err(|why| format!("{why}; the old certificate stays in use"))
    };
    let reloading = watcher.clone().run(reload_or_keep, |error| tracing::warn!("{error}"));
    let reminding = async {
        loop {
            tokio::time::sleep(EXPIRY_WARNING_INTERVAL).await;
            expiry.log_warning(&watcher.files()[0]);
        }
    };
    tokio::join!(reloading, reminding);
}

#[expect(deprecated, reason = "aws-lc, which knows post-quantum algorithms, takes minutes to compile")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The certificates and keys in the watcher's files, as PEM.
fn watched_files_as_pem(watcher: &FileWatcher, contents: &[FileReadResult]) -> Result<Vec<String>, String> {
    let pem = |content: &FileReadResult| user_file::pem(content.as_ref()?);
    let files = watcher.files().iter().zip(contents);
    files.map(|(file, content)| pem(content).map_err(|why| format!("{}: {why}", redacted_path(file)))).collect()
}

/// `contents` holds the text of the `cert` and `key` files, in that order. The paths are only for error messages.
fn parse_certified_key(cert: &Path, key: &Path, contents: &[String]) -> Result<Arc<CertifiedKey>, String> {
    let [chain_pem, key_pem, ..] = contents else { return Err("a certificate needs its key".to_owned()) };

    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| {
        format!(
            "{} contains no PEM certificate, which begins with -----BEGIN CERTIFICATE-----; put your own first, \
             followed by its chain",
            cert.display()
        )
    })?;

    let key_error = |why: &str| format!("{} {why}", key.display());
    let key_der = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|error| match error {
        _ if key_pem.contains("ENCRYPTED") => {
            key_error("is encrypted; \"openssl pkey -in FILE -out NEW\" writes the key without a password")
        }
        pem::Error::NoItemsFound => key_error("contains no PEM private key, such as -----BEGIN PRIVATE KEY-----"),
        _ => key_error("contains a private key that is truncated or damaged"),
    })?;
    let unusable = |error| key_error(&format!("and {} cannot be used: {error}", cert.display()));
    let signing_key = crypto_provider().key_provider.load_private_key(key_der).map_err(unusable)?;

    // The file may list its certificates in any order. The leaf is the one that matches the key.
    let match_key = |candidate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![candidate.clone()], signing_key.clone()).keys_match()
    };
    let Some(leaf_index) = chain.iter().position(|candidate| match_key(candidate).is_ok()) else {
        return Err(match match_key(&chain[0]) {
            Err(error) if !matches!(error, rustls::Error::InconsistentKeys(_)) => unusable(error),
            _ => {
                key_error(&format!("is not the key of the certificate in {}: provide a matching pair", cert.display()))
            }
        });
    };
    let chain = certificate::order_certificate_chain(chain, leaf_index);
    Ok(Arc::new(CertifiedKey::new(chain, signing_key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_certificate_does_not_replace_the_one_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let cert = directory.path().join("cert.pem");
        let key = directory.path().join("key.pem");
        let generate = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let old = generate();
        let new = generate();
        std::fs::write(&cert, old.cert.pem()).unwrap();
        std::fs::write(&key, old.signing_key.serialize_pem()).unwrap();
        let tls = PortTls::open(&cert, &key).unwrap();
        let [old_key, new_key] = [&old, &new].map(|pair| pair.signing_key.serialize_pem());

        let truncated = "-----BEGIN CERTIFICATE-----\nhalf".to_owned();
        let for_another_key = new.cert.pem();
        for broken in [truncated, String::new(), for_another_key] {
            assert!(tls.reload(&[broken, old_key.clone()]).is_err());
            assert_eq!(tls.certificates(), [old.cert.der().clone()]);
        }

        tls.reload(&[new.cert.pem(), new_key]).unwrap();
        assert_eq!(tls.certificates(), [new.cert.der().clone()]);
    }
}
