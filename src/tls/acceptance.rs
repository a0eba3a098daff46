//! Decides whether clients that accept one certificate would reject another.
//!
//! A node does not know which authorities its clients trust. It assumes that they accept the current certificate, and
//! looks for ways in which the next one is worse. A private authority therefore works like a public one.

use std::{
    fmt,
    sync::OnceLock,
    time::{SystemTime, UNIX_EPOCH},
};

use moim_raft::command::bytes_to_url_safe_chars;
use rustls::{
    RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::ParsedCertificate,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{certificate::Certificate, crypto_provider};

/// The facts about a certificate chain that decide whether clients accept it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateSummary {
    /// Host names and IP addresses.
    pub names: Vec<String>,
    /// True if the chain leads to an authority that this machine trusts.
    pub is_trusted: bool,
    pub is_self_signed: bool,
    /// Hash of the name of the last issuer in the chain, which a client must already know.
    pub anchor: String,
    /// Hashes of the names of the authorities between the certificate and the anchor.
    pub intermediates: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CertificateFlaw {
    /// The accepted certificate is valid for this name, and the new one is not.
    OtherName(String),
    SelfSigned,
    MissingChain,
    Untrusted,
}

impl CertificateSummary {
    /// `chain` must be in order, starting with the leaf.
    pub fn of(chain: &[CertificateDer<'_>]) -> Self {
        let parsed: Vec<_> = chain.iter().map_while(|der| Certificate::from_der(der)).collect();
        let Some((leaf, authorities)) = parsed.split_first() else { return Self::default() };
        let hash = |name: &[u8]| bytes_to_url_safe_chars(&Sha256::digest(name)[..8]);

        // Follow the issuers up from the leaf. A self-signed root in the file is not an intermediate.
        let mut anchor = leaf.issuer();
        let mut intermediates = Vec::new();
        for authority in authorities {
            if authority.subject() == anchor && authority.issuer() != anchor {
                intermediates.push(hash(anchor));
                anchor = authority.issuer();
            }
        }

        Self {
            names: leaf.names().unwrap_or_default(),
            // Expiry is handled separately, and a new certificate may start slightly after this machine's time.
            is_trusted: leaf.validity().is_some_and(|(begin, _)| is_trusted_at(chain, begin.max(wall_clock()))),
            is_self_signed: leaf.issuer() == leaf.subject(),
            anchor: hash(anchor),
            intermediates,
        }
    }

    /// Why clients that accept `accepted` would reject `self`.
    pub fn flaw_compared_to(&self, accepted: &Self, compares_names: bool) -> Option<CertificateFlaw> {
        // A self-signed certificate is often a placeholder, whose names a trusted one need not keep.
        let replaces_placeholder = self.is_trusted && accepted.is_self_signed;
        let has_unrelated_names = compares_names && !replaces_placeholder && !self.shares_name_with(accepted);
        if has_unrelated_names && let Some(name) = accepted.names.first() {
            return Some(CertificateFlaw::OtherName(name.clone()));
        }
        if self.is_trusted {
            return None;
        }
        if self.is_self_signed && !accepted.is_self_signed {
            return Some(CertificateFlaw::SelfSigned);
        }
        // This chain ends at an authority that the accepted chain included, so clients may not know that authority.
        if accepted.intermediates.contains(&self.anchor) {
            return Some(CertificateFlaw::MissingChain);
        }
        accepted.is_trusted.then_some(CertificateFlaw::Untrusted)
    }

    pub fn is_valid_for(&self, name: &str) -> bool {
        self.names.iter().any(|pattern| covers(pattern, name))
    }

    pub fn shares_name_with(&self, other: &Self) -> bool {
        self.names.iter().any(|ours| other.names.iter().any(|theirs| covers(ours, theirs) || covers(theirs, ours)))
    }
}

/// True if a certificate for `pattern`, which may begin with a wildcard, is valid for `name`.
fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == name,
    }
}

#[expect(clippy::disallowed_methods, reason = "a certificate is valid by the wall clock")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

fn is_trusted_at(chain: &[CertificateDer<'_>], time: SystemTime) -> bool {
    let Some((leaf, intermediates)) = chain.split_first() else { return false };
    let time = UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default());
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    ParsedCertificate::try_from(leaf)
        .and_then(|leaf| {
            verify_server_cert_signed_by_trust_anchor(&leaf, system_roots(), intermediates, time, algorithms)
        })
        .is_ok()
}

/// The authorities that this machine trusts. If there are none, every authority counts as private.
fn system_roots() -> &'static RootCertStore {
    static ROOTS: OnceLock<RootCertStore> = OnceLock::new();
    ROOTS.get_or_init(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    })
}

impl fmt::Display for CertificateFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherName(name) => write!(f, "it is not valid for {name}, unlike the previous one"),
            Self::SelfSigned => f.write_str("it is self-signed, unlike the previous one"),
            Self::MissingChain => f.write_str("the file lacks its intermediate certificate"),
            Self::Untrusted => {
                f.write_str("its chain is incomplete, or leads to no authority that this machine trusts")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::{CertificateFlaw::*, *};

    type Authority = CertifiedIssuer<'static, KeyPair>;

    const COMPARE_NAMES: bool = true;
    const IGNORE_NAMES: bool = false;

    fn authority(name: &str, parent: Option<&Authority>) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        match parent {
            Some(parent) => Authority::signed_by(params, key, parent).unwrap(),
            None => Authority::self_signed(params, key).unwrap(),
        }
    }

    /// Without an `issuer`, the certificate is self-signed. Its file also contains `chain`.
    fn summary(name: &str, issuer: Option<&Authority>, chain: &[&Authority]) -> CertificateSummary {
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf = issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, issuer)).unwrap();
        let chain: Vec<_> =
            [leaf.der()].into_iter().chain(chain.iter().map(|authority| authority.der())).cloned().collect();
        CertificateSummary::of(&chain)
    }

    #[test]
    fn private_authority_needs_its_chain_and_its_name() {
        let root = authority("root", None);
        let middle = authority("middle", Some(&root));
        let other = authority("other", Some(&root));
        let accepted = summary("chat.example", Some(&middle), &[&middle, &root]);
        let flaw = |name, issuer, chain| summary(name, issuer, chain).flaw_compared_to(&accepted, COMPARE_NAMES);
        let with_middle = [&middle];
        let with_other = [&other];
        assert_eq!(flaw("chat.example", Some(&middle), &with_middle), None, "a plain renewal");
        assert_eq!(flaw("*.example", Some(&other), &with_other), None, "a wildcard, from another intermediate");
        assert_eq!(flaw("Chat.Example", Some(&root), &[]), None, "case is ignored, and the root needs no chain");
        assert_eq!(flaw("chat.example", Some(&middle), &[]), Some(MissingChain));
        assert_eq!(flaw("chat.example", Some(&middle), &with_other), Some(MissingChain), "the wrong intermediate");
        assert_eq!(flaw("chat.example", None, &[]), Some(SelfSigned));
        for name in ["shop.example", "*.chat.example", "10.0.0.1"] {
            assert_eq!(flaw(name, Some(&middle), &with_middle), Some(OtherName("chat.example".to_owned())));
        }
    }

    #[test]
    fn self_signed_certificate_is_replaced_by_any_for_its_address() {
        let accepted = summary("::1", None, &[]);
        assert_eq!(accepted.names, ["::1"]);
        assert_eq!(summary("::1", None, &[]).flaw_compared_to(&accepted, COMPARE_NAMES), None);
        assert!(summary("127.0.0.1", None, &[]).flaw_compared_to(&accepted, COMPARE_NAMES).is_some());
        assert_eq!(summary("127.0.0.1", None, &[]).flaw_compared_to(&accepted, IGNORE_NAMES), None);
    }

    #[test]
    fn trusted_certificate_is_replaced_only_by_a_trusted_one() {
        let private = summary("chat.example", Some(&authority("root", None)), &[]);
        let trusted = CertificateSummary { is_trusted: true, ..private.clone() };
        assert_eq!(private.flaw_compared_to(&trusted, COMPARE_NAMES), Some(Untrusted));
        assert_eq!(trusted.flaw_compared_to(&private, COMPARE_NAMES), None);
        let placeholder = summary("localhost", None, &[]);
        assert_eq!(trusted.flaw_compared_to(&placeholder, COMPARE_NAMES), None);
    }
}
