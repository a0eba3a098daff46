//! Encrypts connections between nodes with TLS 1.3, using the operator's certificate or a self-signed one.
//!
//! The TLS handshake accepts every certificate. Nodes authenticate afterwards, by proving the cluster's secret
//! ([`crate::net::connect::handshake`]). That proof covers the [channel binding](PeerStream::channel_binding), a value
//! unique to each TLS connection. A man in the middle has two connections, so neither node accepts the other's proof.
//! Operators' certificates are also checked afterwards ([`super::certificates`]), so that a refusal can say what to do.

use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring::kx_group::X25519, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::{
    certificates::{Certificates, crypto_provider},
    stream::PeerStream,
};
use crate::{
    error::{Error, Result},
    level::{self, Levels},
};

/// First byte of every TLS connection. A plain connection between nodes begins with an `m`.
pub(in crate::net) const TLS_FIRST_BYTE: u8 = 0x16;
/// Name in the self-signed certificates. Nothing checks it.
const SELF_SIGNED_CERT_NAME: &str = "moim";

pub(in crate::net) fn levels_support_tls(levels: Levels) -> bool {
    levels.supports(level::PEER_TLS)
}

pub(in crate::net) struct PeerTlsConfig {
    /// For use with operators' certificates: a resumed session would keep one that has since been replaced.
    full_handshake_connector: TlsConnector,
    /// Session resumption saves a signature and its verification on each connection.
    resuming_connector: TlsConnector,
    acceptor: TlsAcceptor,
    certificates: Certificates,
}

impl PeerTlsConfig {
    /// Generates a self-signed certificate for the life of the process, presented while `certificates` has none.
    pub fn new(certificates: Certificates) -> Result<Self> {
        // Each proxied WebSocket needs a handshake, which takes several times as long with rcgen's default, P-384.
        let key_pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::fatal)?;
        let params = CertificateParams::new([SELF_SIGNED_CERT_NAME.to_owned()]).map_err(Error::fatal)?;
        let certificate = params.self_signed(&key_pair).map_err(Error::fatal)?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key_pair.serialize_der()));
        let provider = crypto_provider();
        let self_signed = CertifiedKey::from_der(vec![certificate.into()], key, &provider).map_err(Error::fatal)?;
        let resolver =
            Arc::new(CertificateResolver { self_signed: Arc::new(self_signed), certificates: certificates.clone() });
        let verifier =
            Arc::new(AnyCertificateVerifier { provider: provider.clone(), certificates: certificates.clone() });

        let server = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(Error::fatal)?.with_client_cert_verifier(verifier.clone());
        let mut server = server.with_cert_resolver(resolver.clone());
        // Resuming a session uses up one ticket, so one new ticket per handshake is enough.
        server.send_tls13_tickets = 1;

        // Offer only X25519: the server would prefer P-384, which takes several times as long as the other steps.
        let provider = Arc::new(CryptoProvider { kx_groups: vec![X25519], ..Arc::unwrap_or_clone(provider) });
        let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let client = client.map_err(Error::fatal)?.dangerous().with_custom_certificate_verifier(verifier);
        let mut client = client.with_client_cert_resolver(resolver);
        client.enable_sni = false;
        let resuming_connector = Arc::new(client.clone()).into();
        client.resumption = Resumption::disabled();
        Ok(Self {
            full_handshake_connector: Arc::new(client).into(),
            resuming_connector,
            acceptor: Arc::new(server).into(),
            certificates,
        })
    }

    /// Starts TLS as the client. `Unavailable` when the other side does not speak TLS 1.3, or the connection has ended.
    pub async fn connect(&self, stream: TcpStream) -> Result<PeerStream> {
        let has_certificates = self.certificates.node_certificate().is_some() || self.certificates.are_required();
        let connector = if has_certificates { &self.full_handshake_connector } else { &self.resuming_connector };
        // The name is not sent. rustls uses it only to look up that node's session tickets.
        let name = ServerName::from(stream.peer_addr().map_err(Error::unavailable)?.ip());
        let stream = connector.connect(name, stream).await;
        let stream =
            stream.map_err(|e| Error::unavailable(format!("TLS failed ({e}): an old version may be running there")))?;
        Ok(PeerStream::Tls(Box::new(stream.into())))
    }

    /// Starts TLS as the server, with the errors of [`connect`](Self::connect).
    pub async fn accept(&self, stream: TcpStream) -> Result<PeerStream> {
        let stream = self.acceptor.accept(stream).await.map_err(Error::unavailable)?;
        Ok(PeerStream::Tls(Box::new(stream.into())))
    }
}

pub(in crate::net) fn peer_certificates(stream: &TlsStream<TcpStream>) -> Option<&[CertificateDer<'static>]> {
    match stream {
        TlsStream::Client(stream) => stream.get_ref().1.peer_certificates(),
        TlsStream::Server(stream) => stream.get_ref().1.peer_certificates(),
    }
}

#[derive(Debug)]
struct CertificateResolver {
    self_signed: Arc<CertifiedKey>,
    certificates: Certificates,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certificates.node_certificate().unwrap_or_else(|| self.self_signed.clone()))
    }
}

impl ResolvesClientCert for CertificateResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certificates.node_certificate()
    }

    fn has_certs(&self) -> bool {
        true // `resolve` decides for each handshake.
    }
}

/// Accepts any certificate, as long as the other side holds its private key.
#[derive(Debug)]
struct AnyCertificateVerifier {
    provider: Arc<CryptoProvider>,
    certificates: Certificates,
}

impl AnyCertificateVerifier {
    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for AnyCertificateVerifier {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    /// Never called, because TLS 1.2 is not offered.
    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ClientCertVerifier for AnyCertificateVerifier {
    fn offer_client_auth(&self) -> bool {
        self.certificates.are_required()
    }

    fn client_auth_mandatory(&self) -> bool {
        false // A missing certificate is refused after the TLS handshake, with advice.
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    /// Never called, because TLS 1.2 is not offered.
    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::{HandshakeKind, NamedGroup};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Returns the kind of handshake and the channel binding.
    async fn handshake(client: &PeerTlsConfig, server: &PeerTlsConfig) -> (HandshakeKind, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        let (mut dialed, mut accepted) = tokio::try_join!(client.connect(dialed), server.accept(accepted)).unwrap();
        // Reading a byte makes the client process the session ticket that precedes it.
        accepted.write_u8(1).await.and(accepted.flush().await).unwrap();
        dialed.read_u8().await.unwrap();
        let PeerStream::Tls(tls) = &dialed else { unreachable!() };
        let (_, state) = tls.get_ref();
        assert_eq!(state.negotiated_key_exchange_group().map(|group| group.name()), Some(NamedGroup::X25519));
        (state.handshake_kind().unwrap(), dialed.channel_binding().unwrap())
    }

    #[tokio::test]
    async fn session_is_resumed_with_a_new_binding_unless_the_node_has_a_certificate() {
        let certificates = Certificates::default();
        let client = PeerTlsConfig::new(certificates.clone()).unwrap();
        let server = PeerTlsConfig::new(Certificates::default()).unwrap();
        let (first_kind, first_binding) = handshake(&client, &server).await;
        let (second_kind, second_binding) = handshake(&client, &server).await;
        assert_eq!((first_kind, second_kind), (HandshakeKind::Full, HandshakeKind::Resumed));
        assert_ne!(first_binding, second_binding);

        let generated = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der()).into();
        let node_certificate = CertifiedKey::from_der(vec![generated.cert.into()], key, &crypto_provider()).unwrap();
        certificates.set(Some(Arc::new(node_certificate)), None).unwrap();
        let (third_kind, _) = handshake(&client, &server).await;
        assert_eq!(third_kind, HandshakeKind::Full);
    }
}
