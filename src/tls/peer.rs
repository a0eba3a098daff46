//! Certificates that nodes present to each other, in addition to the cluster secret. They are reloaded when their files
//! change.

use std::path::{Path, PathBuf};

use moim_raft::{Certificates, user_file::FileWatcher};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};

use super::{
    CERT_POLL_INTERVAL, expiry::CertificateExpiry, parse_certified_key, watch_certificate, watched_files_as_pem,
};

/// Who verifies this certificate, as named in warnings.
const PEER_CERT_VERIFIERS_TEXT: &str = "the other nodes";

/// This node's certificate and key, and the certificate authorities that must have signed its peers' certificates.
pub struct PeerTls {
    cert: PathBuf,
    key: PathBuf,
    /// `None` while this node accepts peers without a certificate.
    ca: Option<PathBuf>,
    watcher: FileWatcher,
    certificates: Certificates,
    expiry: CertificateExpiry,
}

impl PeerTls {
    /// # Errors
    /// Says what is wrong with the files, and what to do about it.
    pub fn open(cert: &Path, key: &Path, ca: Option<&Path>, names: &[String]) -> Result<Self, String> {
        let cert = cert.to_owned();
        let key = key.to_owned();
        let ca = ca.map(Path::to_owned);
        let watcher = FileWatcher::open([&cert, &key].into_iter().chain(&ca).cloned().collect(), CERT_POLL_INTERVAL);
        let opened = Self {
            cert,
            key,
            ca,
            watcher,
            certificates: Certificates::default(),
            expiry: CertificateExpiry::new(PEER_CERT_VERIFIERS_TEXT),
        };
        opened.certificates.set_names(names.iter().map(parse_server_name).collect::<Result<_, _>>()?);
        opened.reload(&watched_files_as_pem(&opened.watcher, opened.watcher.contents())?)?;
        Ok(opened)
    }

    /// Returns a handle for the store, which follows changes to the files.
    pub fn certificates(&self) -> Certificates {
        self.certificates.clone()
    }

    pub fn expiry(&self) -> CertificateExpiry {
        self.expiry.clone()
    }

    /// Reloads the certificates whenever the files change.
    pub async fn watch(&self) {
        watch_certificate(&self.watcher, &self.expiry, |contents| {
            self.reload(contents)?;
            tracing::info!(file = %self.cert.display(), "a new certificate is in use between nodes");
            Ok(())
        })
        .await;
    }

    fn reload(&self, contents: &[String]) -> Result<(), String> {
        let certified = parse_certified_key(&self.cert, &self.key, contents)?;
        let authorities = match (&self.ca, contents.get(2)) {
            (Some(ca), Some(ca_pem)) => Some(parse_ca_certificates(ca, ca_pem)?),
            _ => None,
        };
        self.expiry.install_certificate(&self.cert, &certified, || {
            self.certificates.set(Some(certified.clone()), authorities).map_err(|error| {
                format!(
                    "the certificate in peer-tls.cert {}, so nodes with the same peer-tls.ca would refuse it",
                    error.why()
                )
            })
        })
    }
}

fn parse_server_name(text: &String) -> Result<ServerName<'static>, String> {
    ServerName::try_from(text.clone())
        .map_err(|_| format!("names: \"{text}\" is neither a full host name, such as moim.example, nor an IP address"))
}

fn parse_ca_certificates(ca: &Path, text: &str) -> Result<RootCertStore, String> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let mut store = RootCertStore::empty();
    let (added, ignored) = store.add_parsable_certificates(parsed.unwrap_or_default());
    match (added, ignored) {
        (1.., 0) => Ok(store),
        _ => Err(format!(
            "{} contains no PEM certificate, or a damaged one; it should contain the CAs that sign the nodes' \
             certificates",
            ca.display()
        )),
    }
}
