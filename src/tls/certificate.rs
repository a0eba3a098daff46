//! Reads the fields of an X.509 certificate, and puts a certificate chain in order.

use std::{
    iter,
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use pkcs8::der::{
    Decode, Encode, SliceReader, Tag, Tagged,
    asn1::{AnyRef, GeneralizedTime, UtcTime},
};
use rustls::pki_types::CertificateDer;

/// The encoded object identifier of the extension that lists a certificate's names.
const SUBJECT_ALT_NAME: [u8; 3] = [0x55, 0x1d, 0x11];
/// First bytes of the fields that RFC 5280 tags by their position: `[3]`, `[2]` and `[7]`.
const EXTENSIONS_TAG: u8 = 0xa3;
const DNS_NAME_TAG: u8 = 0x82;
const IP_ADDRESS_TAG: u8 = 0x87;

/// The fields of a certificate that moim needs (RFC 5280, section 4.1).
pub struct Certificate<'a> {
    issuer: AnyRef<'a>,
    validity: AnyRef<'a>,
    subject: AnyRef<'a>,
    key: AnyRef<'a>,
    extensions: Option<AnyRef<'a>>,
}

impl<'a> Certificate<'a> {
    pub fn from_der(der: &'a [u8]) -> Option<Self> {
        let certificate = AnyRef::from_der(der).ok()?;
        let tbs_certificate = children(certificate).next()?;
        let mut fields = SliceReader::new(tbs_certificate.value()).ok()?;
        let mut next = || AnyRef::decode(&mut fields).ok();
        // Skip the optional version, the serial number (an integer) and the algorithm.
        let has_version = next()?.tag() != Tag::Integer;
        if has_version {
            next()?;
        }
        next()?;
        Some(Self {
            issuer: next()?,
            validity: next()?,
            subject: next()?,
            key: next()?,
            extensions: iter::from_fn(next).find(|field| tag_byte(field) == Some(EXTENSIONS_TAG)),
        })
    }

    pub(super) fn issuer(&self) -> &'a [u8] {
        self.issuer.value()
    }

    pub(super) fn subject(&self) -> &'a [u8] {
        self.subject.value()
    }

    /// The certificate's host names, in lowercase, and its IP addresses.
    pub(super) fn names(&self) -> Option<Vec<String>> {
        let is_alt_name =
            |extension: &AnyRef| children(*extension).next().is_some_and(|id| id.value() == SUBJECT_ALT_NAME);
        let extension_list = children(self.extensions?).next()?;
        let extension = children(extension_list).find(is_alt_name)?;
        let extension_value = children(extension).last()?;
        let names = children(extension_value).next()?;
        let to_text = |name: AnyRef| match (tag_byte(&name)?, name.value()) {
            (DNS_NAME_TAG, host) => Some(String::from_utf8_lossy(host).to_ascii_lowercase()),
            (IP_ADDRESS_TAG, &[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
            (IP_ADDRESS_TAG, address) => Some(IpAddr::from(<[u8; 16]>::try_from(address).ok()?).to_string()),
            _ => None,
        };
        Some(children(names).filter_map(to_text).collect())
    }

    /// Start and end of the validity period.
    pub fn validity(&self) -> Option<(SystemTime, SystemTime)> {
        let mut times = SliceReader::new(self.validity.value()).ok()?;
        Some((decode_certificate_time(&mut times)?, decode_certificate_time(&mut times)?))
    }

    /// The public key, encoded like the content of a PEM `PUBLIC KEY` block.
    pub fn public_key(&self) -> Option<Vec<u8>> {
        self.key.to_der().ok()
    }
}

/// Iterates over the values encoded inside `parent`.
fn children(parent: AnyRef<'_>) -> impl Iterator<Item = AnyRef<'_>> {
    let mut reader = SliceReader::new(parent.value()).ok();
    iter::from_fn(move || AnyRef::decode(reader.as_mut()?).ok())
}

fn tag_byte(field: &AnyRef) -> Option<u8> {
    field.to_der().ok()?.first().copied()
}

fn decode_certificate_time(fields: &mut SliceReader<'_>) -> Option<SystemTime> {
    let moment = AnyRef::decode(fields).ok()?;
    let since = match moment.tag() {
        Tag::UtcTime => moment.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => moment.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(UNIX_EPOCH + since)
}

/// Orders a chain as TLS requires, because people list it in any order: first the certificate at index `leaf`, then its
/// issuer, and so on. Unrelated certificates keep their order and come last.
pub fn order_certificate_chain(mut chain: Vec<CertificateDer<'static>>, leaf: usize) -> Vec<CertificateDer<'static>> {
    let is_issuer = |issuer: &[u8], issued: &[u8]| match (Certificate::from_der(issuer), Certificate::from_der(issued))
    {
        (Some(issuer), Some(issued)) => issuer.subject == issued.issuer,
        _ => false,
    };
    let mut ordered = vec![chain.remove(leaf)];
    while let Some(next) = ordered.last().and_then(|last| chain.iter().position(|candidate| is_issuer(candidate, last)))
    {
        ordered.push(chain.remove(next));
    }
    ordered.append(&mut chain);
    ordered
}
