//! The certificates that commands trust for `https://` addresses: the system's, or those in a given file.

use std::sync::{Arc, OnceLock};

use moim_raft::user_file;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

use crate::tls::crypto_provider;

/// Set from the command line before the first request.
static CLI_TLS_CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Sets the TLS configuration for all later connections.
pub fn set_cli_tls_config(config: Arc<ClientConfig>) {
    // A second call can be ignored, because its value comes from the same command line.
    _ = CLI_TLS_CONFIG.set(config);
}

/// Returns the configuration set from the command line, or `None` to use the system's certificates.
pub fn cli_tls_config() -> Option<ClientConfig> {
    CLI_TLS_CONFIG.get().map(|config| ClientConfig::clone(config))
}

/// Builds a TLS configuration that trusts only the certificates in `file`.
///
/// # Errors
/// Fails if the file cannot be read, or contains no certificate.
pub fn read_tls_config(file: &str) -> Result<Arc<ClientConfig>, String> {
    let provider = crypto_provider();
    let pem = user_file::read(file.as_ref()).and_then(|content| user_file::pem(&content))?;
    let pinned: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let pinned = pinned.map_err(|error| error.to_string())?;
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(pinned.iter().cloned());
    if added == 0 {
        return Err("it contains no PEM certificate, which begins with -----BEGIN CERTIFICATE-----".to_owned());
    }

    let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier = Arc::new(PinnedCertVerifier { pinned, webpki: webpki.map_err(|error| error.to_string())? });
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
}

/// Accepts the pinned certificates themselves, as well as any that they signed. The standard verifier would reject a
/// node's self-signed certificate if it is marked as a CA, which is common.
#[derive(Debug)]
struct PinnedCertVerifier {
    pinned: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PinnedCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.webpki.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::UnknownIssuer))
                if self.pinned.contains(end_entity) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
