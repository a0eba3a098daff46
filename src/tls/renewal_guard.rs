//! State that lets the client port hold back a renewed certificate that clients would reject.

use std::{collections::BTreeMap, sync::Arc};

use rustls::{pki_types::CertificateDer, sign::CertifiedKey};

use super::acceptance::{CertificateFlaw, CertificateSummary};

/// Caps the names that are counted, because a wildcard certificate matches any number.
const REQUESTED_NAMES_MAX: usize = 64;

#[derive(Debug)]
pub struct RenewalGuard {
    /// The certificate in use.
    pub accepted: CertificateSummary,
    /// The certificate in the files, if it is not in use.
    pub held_back: Option<(Arc<CertifiedKey>, CertificateFlaw)>,
    /// How many handshakes have asked for each name of the accepted certificate.
    requests: BTreeMap<String, u64>,
}

impl RenewalGuard {
    pub fn new(chain: &[CertificateDer<'_>]) -> Self {
        Self { accepted: CertificateSummary::of(chain), held_back: None, requests: BTreeMap::new() }
    }

    pub fn count_request(&mut self, name: &str) {
        if let Some(count) = self.requests.get_mut(name) {
            *count += 1;
        } else if self.requests.len() < REQUESTED_NAMES_MAX && self.accepted.is_valid_for(name) {
            self.requests.insert(name.to_owned(), 1);
        }
    }

    /// Why clients would reject `next`. A renewal may drop names, but not the one that most clients ask for.
    pub fn flaw_of(&self, next: &CertificateSummary) -> Option<CertificateFlaw> {
        if let Some((most_requested, _)) = self.requests.iter().max_by_key(|(_, count)| **count)
            && !next.is_valid_for(most_requested)
        {
            return Some(CertificateFlaw::OtherName(most_requested.clone()));
        }
        let compares_names = true;
        next.flaw_compared_to(&self.accepted, compares_names)
    }
}
