//! Certificates from an operator's certificate authority, which nodes present in addition to the proof of the secret.
//!
//! A node presents its certificate as soon as it has one, and requires one from others as soon as it knows an
//! authority. Keeping these steps separate lets an operator introduce certificates node by node: all nodes present
//! theirs before the first one requires any.
//!
//! Operators may restrict the names in node certificates, because an authority often signs for other services too. A
//! certificate need not name the node that presents it, since the secret and the node's id identify the node.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::{
    CertificateError, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use crate::error::{Error, Result};

/// The certificates in use. Clones share later changes, which affect only new connections.
#[derive(Clone, Debug, Default)]
pub struct Certificates(Arc<RwLock<CertificateState>>);

#[derive(Debug, Default)]
struct CertificateState {
    node_certificate: Option<Arc<CertifiedKey>>,
    authorities: Option<Arc<RootCertStore>>,
    /// Each certificate must have one of these names. If empty, any name is accepted.
    names: Vec<ServerName<'static>>,
}

impl Certificates {
    /// From now on, each certificate must have one of these names, unless the list is empty.
    pub fn set_names(&self, names: Vec<ServerName<'static>>) {
        self.0.write().names = names;
    }

    /// Uses this certificate and these authorities from now on. Without authorities, peers need no certificate.
    ///
    /// # Errors
    /// `Refused` when nodes with the same authorities would reject this certificate. Nothing changes then.
    pub fn set(&self, own: Option<Arc<CertifiedKey>>, authorities: Option<RootCertStore>) -> Result<()> {
        let mut state = self.0.write();
        if let Some(authorities) = &authorities {
            let chain = own.as_ref().map_or(&[][..], |own| &own.cert);
            verify_chain(authorities, &state.names, chain).map_err(Error::refused)?;
        }
        state.node_certificate = own;
        state.authorities = authorities.map(Arc::new);
        Ok(())
    }

    pub(super) fn node_certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.0.read().node_certificate.clone()
    }

    /// True if other nodes must present a certificate.
    pub(in crate::net) fn are_required(&self) -> bool {
        self.0.read().authorities.is_some()
    }

    /// Checks the certificate that the node named `other` has presented to the node named `own`.
    pub(in crate::net) fn check_peer(
        &self,
        own: &str,
        other: &str,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Result<()> {
        let (authorities, names) = {
            let state = self.0.read();
            let Some(authorities) = state.authorities.clone() else { return Ok(()) };
            (authorities, state.names.clone())
        };
        let problem = match chain.map(|chain| verify_chain(&authorities, &names, chain)) {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => format!("the certificate of {other} {why}"),
            None => format!("{other} presents none"),
        };
        Err(Error::refused(format!(
            "{own} requires a certificate signed by a CA in its peer-tls.ca, but {problem}: start {other} with such a \
             certificate (--peer-tls-cert and --peer-tls-key)"
        )))
    }
}

/// Checks that the chain is a server certificate signed by one of the authorities, with one of the names. Nodes use the
/// same certificate when they dial. The error says what is wrong with it.
fn verify_chain(
    authorities: &RootCertStore,
    names: &[ServerName<'_>],
    chain: &[CertificateDer<'_>],
) -> std::result::Result<(), String> {
    let [leaf, intermediates @ ..] = chain else { return Err("is missing".to_owned()) };
    let parsed = ParsedCertificate::try_from(leaf).map_err(describe_certificate_error)?;
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, authorities, intermediates, UnixTime::now(), algorithms)
        .map_err(describe_certificate_error)?;
    let is_named = names.is_empty() || names.iter().any(|name| verify_server_name(&parsed, name).is_ok());
    if is_named { Ok(()) } else { Err("has none of the names in peer-tls.names".to_owned()) }
}

fn describe_certificate_error(error: rustls::Error) -> String {
    match error {
        // A different authority with the same name shows up as a bad signature.
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "is signed by a different CA".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "has expired".to_owned()
        }
        error => format!("is not a server certificate, is not X.509 version 3, or is the CA's own ({error})"),
    }
}

#[expect(deprecated, reason = "aws-lc, which knows post-quantum algorithms, takes minutes to compile")]
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
