//! Tests certificates from an operator's CA, which nodes can require of each other in addition to the secret.

use std::sync::Arc;

use moim_raft::net::{Lane, dial};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::{RootCertStore, pki_types::PrivateKeyDer, sign::CertifiedKey};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::{
    ALL_LANES, CLUSTER_SECRET, NetworkTestNode, PRE_TLS_CLUSTER, PRE_TLS_LEVELS, crypto_provider,
    pre_tls_dial_handshake, pre_tls_hello, refusal_reason, start_node_with_secret,
};

use crate::temp_directory;

const FUTURE_YEAR: i32 = 2100;
const PAST_YEAR: i32 = 2001;

struct TestCertAuthority {
    issuer: Issuer<'static, KeyPair>,
    root_store: RootCertStore,
}

impl TestCertAuthority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let mut root_store = RootCertStore::empty();
        root_store.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
        Self { issuer: Issuer::new(params, key), root_store }
    }

    fn issue_certificate(&self, expiry_year: i32) -> Arc<CertifiedKey> {
        self.issue_for_name("a-node", expiry_year)
    }

    fn issue_for_name(&self, name: &str, expiry_year: i32) -> Arc<CertifiedKey> {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        Arc::new(CertifiedKey::from_der(vec![certificate.into()], key, &crypto_provider()).unwrap())
    }
}

fn present_certificate(node: &NetworkTestNode, certificate: Arc<CertifiedKey>) {
    node.local.certificates.set(Some(certificate), None).unwrap();
}

/// Makes the node present `certificate`, and accept only peers whose certificates `authorities` have signed.
fn require_certificates(
    node: &NetworkTestNode,
    certificate: Arc<CertifiedKey>,
    authorities: &RootCertStore,
) -> moim_raft::Result<()> {
    node.local.certificates.set(Some(certificate), Some(authorities.clone()))
}

async fn start_nodes_with_secret<const N: usize>(temp: &TempDir) -> [NetworkTestNode; N] {
    let mut nodes = Vec::new();
    for n in 0..N {
        nodes.push(start_node_with_secret(&temp.path().join(format!("n{n}")), CLUSTER_SECRET).await);
    }
    nodes.try_into().unwrap_or_else(|_| unreachable!())
}

/// Certificates are rolled out in two steps: every node gets one, and then every node requires one.
#[tokio::test]
async fn certificates_roll_out_node_by_node_and_a_missing_one_is_explained() {
    let temp = temp_directory::temp_dir();
    let authority = TestCertAuthority::new();
    let nodes: [NetworkTestNode; 4] = start_nodes_with_secret(&temp).await;
    let has_no_certificate = |i: usize| i == 0;
    let requires_certificate = |i: usize| i >= 2;
    present_certificate(&nodes[1], authority.issue_certificate(FUTURE_YEAR));
    for strict in &nodes[2..] {
        require_certificates(strict, authority.issue_certificate(FUTURE_YEAR), &authority.root_store).unwrap();
    }

    for (i, from) in nodes.iter().enumerate() {
        for (j, to) in nodes.iter().enumerate().filter(|(j, _)| *j != i) {
            for lane in ALL_LANES {
                let dialed = dial(&from.local, &to.addr, lane, Some(to.id)).await;
                let is_certificate_missing = (has_no_certificate(i) && requires_certificate(j))
                    || (has_no_certificate(j) && requires_certificate(i));
                if is_certificate_missing {
                    let why = refusal_reason(dialed);
                    assert!(why.contains("--peer-tls-cert and --peer-tls-key"), "{i} to {j} for {lane:?}: {why}");
                } else {
                    dialed.unwrap_or_else(|e| panic!("{i} to {j} for {lane:?}: {e}"));
                }
            }
        }
    }
}

#[tokio::test]
async fn a_certificate_of_another_authority_or_an_expired_one_is_refused() {
    let temp = temp_directory::temp_dir();
    let authority = TestCertAuthority::new();
    let [a, b]: [NetworkTestNode; 2] = start_nodes_with_secret(&temp).await;
    require_certificates(&a, authority.issue_certificate(FUTURE_YEAR), &authority.root_store).unwrap();
    let cases = [
        (TestCertAuthority::new().issue_certificate(FUTURE_YEAR), "is signed by a different CA", Lane::Raft),
        (authority.issue_certificate(PAST_YEAR), "has expired", Lane::Beat),
    ];
    // Each case uses a different lane (kind of connection), because a refused node backs off on that lane.
    for (presented, why, lane) in cases {
        present_certificate(&b, presented);
        assert!(refusal_reason(dial(&a.local, &b.addr, lane, Some(b.id)).await).contains(why));
        assert!(refusal_reason(dial(&b.local, &a.addr, lane, Some(a.id)).await).contains(why));
    }
}

#[tokio::test]
async fn a_node_that_requires_certificates_refuses_a_binary_without_tls() {
    let temp = temp_directory::temp_dir();
    let authority = TestCertAuthority::new();
    let [a]: [NetworkTestNode; 1] = start_nodes_with_secret(&temp).await;
    require_certificates(&a, authority.issue_certificate(FUTURE_YEAR), &authority.root_store).unwrap();
    a.local.set_cluster_view(PRE_TLS_CLUSTER);
    let mut old = TcpStream::connect(&a.addr).await.unwrap();
    let why =
        pre_tls_dial_handshake(&mut old, CLUSTER_SECRET, &pre_tls_hello(Lane::Raft, PRE_TLS_LEVELS)).await.unwrap_err();
    assert!(why.contains("needs a newer version"), "{why}");
}

/// The CA also signs certificates for other services, as a company's CA does.
#[tokio::test]
async fn a_certificate_needs_one_of_the_allowed_names_if_any_are_listed() {
    let temp = temp_directory::temp_dir();
    let authority = TestCertAuthority::new();
    let [a, b]: [NetworkTestNode; 2] = start_nodes_with_secret(&temp).await;
    let names = ["a.moim.example", "10.0.0.1"].map(|name| name.try_into().unwrap());
    a.local.certificates.set_names(names.into());
    let set_certificate_of_a =
        |name| require_certificates(&a, authority.issue_for_name(name, FUTURE_YEAR), &authority.root_store);
    assert!(
        refusal_reason(set_certificate_of_a("shop.example")).contains("peer-tls.names"),
        "a node rejects its own certificate if the name is not allowed"
    );
    set_certificate_of_a("a.moim.example").unwrap();

    let dial_b_named = async |name: &str, lane: Lane| {
        present_certificate(&b, authority.issue_for_name(name, FUTURE_YEAR));
        dial(&a.local, &b.addr, lane, Some(b.id)).await
    };
    dial_b_named("10.0.0.1", Lane::Raft).await.expect("the address is listed");
    dial_b_named("*.moim.example", Lane::Beat).await.expect("the wildcard covers a listed name");
    let why = refusal_reason(dial_b_named("shop.example", Lane::Call).await);
    assert!(why.contains("has none of the names in peer-tls.names"), "{why}");
}

/// Both CAs are trusted while the certificates are renewed one by one, without a restart.
#[tokio::test]
async fn the_authority_can_be_changed_and_a_node_keeps_no_certificate_that_others_refuse() {
    let temp = temp_directory::temp_dir();
    let old = TestCertAuthority::new();
    let new = TestCertAuthority::new();
    let [a, b]: [NetworkTestNode; 2] = start_nodes_with_secret(&temp).await;
    let mut both = old.root_store.clone();
    both.extend(new.root_store.roots.iter().cloned());
    for (issuer_of_a, issuer_of_b) in [(&old, &old), (&new, &old), (&new, &new)] {
        require_certificates(&a, issuer_of_a.issue_certificate(FUTURE_YEAR), &both).unwrap();
        require_certificates(&b, issuer_of_b.issue_certificate(FUTURE_YEAR), &both).unwrap();
        dial(&a.local, &b.addr, Lane::Raft, Some(b.id)).await.unwrap();
        dial(&b.local, &a.addr, Lane::Raft, Some(a.id)).await.unwrap();
    }

    // A node rejects a certificate that its own authorities would refuse, and keeps the one it has.
    let why = refusal_reason(require_certificates(&a, old.issue_certificate(FUTURE_YEAR), &new.root_store));
    assert!(why.contains("is signed by a different CA"), "{why}");
    dial(&a.local, &b.addr, Lane::Call, Some(b.id)).await.unwrap();
}
