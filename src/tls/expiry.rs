//! Tracks the validity period of a port's certificate, warns before it expires, and refuses an expired replacement.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

use super::certificate::Certificate;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ValidityPeriod {
    begin: SystemTime,
    end: SystemTime,
}

impl ValidityPeriod {
    fn of_certificate(der: &[u8]) -> Option<Self> {
        let (begin, end) = Certificate::from_der(der)?.validity()?;
        Some(Self { begin, end })
    }
}

/// The validity of a port's current certificate. Clones share it.
#[derive(Clone, Debug)]
pub struct CertificateExpiry {
    /// Who verifies the certificate, as named in warnings.
    verifiers: &'static str,
    current: Arc<Mutex<Option<ValidityPeriod>>>,
}

impl CertificateExpiry {
    pub(super) fn new(verifiers: &'static str) -> Self {
        Self { verifiers, current: Arc::default() }
    }

    /// Runs `install` for the port's next certificate, and records its validity. `file` is only named in messages.
    ///
    /// # Errors
    /// If `install` fails, or the next certificate has expired and the current one has not.
    pub(super) fn install_certificate(
        &self,
        file: &Path,
        next: &CertifiedKey,
        install: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        #[expect(clippy::disallowed_methods, reason = "a certificate expires by the wall clock")]
        self.install_certificate_at(file, next.cert.first().map_or(&[], |leaf| leaf), install, SystemTime::now())?;
        self.log_warning(file);
        Ok(())
    }

    fn install_certificate_at(
        &self,
        file: &Path,
        certificate: &[u8],
        install: impl FnOnce() -> Result<(), String>,
        now: SystemTime,
    ) -> Result<(), String> {
        let next = ValidityPeriod::of_certificate(certificate);
        let mut current = self.current.lock();
        let is_current_valid = current.is_some_and(|period| now < period.end);
        let has_next_expired = next.is_some_and(|period| period.end <= now);
        if is_current_valid && has_next_expired {
            return Err(format!("the new certificate in {} has already expired", file.display()));
        }
        install()?;
        *current = next;
        Ok(())
    }

    /// `None` if the certificate does not state its expiry in a known format.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.current.lock().map(|current| current.end)
    }

    #[expect(clippy::disallowed_methods, reason = "a certificate expires by the wall clock")]
    pub fn has_expired(&self) -> bool {
        self.expires_at().is_some_and(|end| end <= SystemTime::now())
    }

    pub(super) fn log_warning(&self, file: &Path) {
        if let Some(warning) = self.warning() {
            tracing::warn!(file = %file.display(), "{warning}");
        }
    }

    /// Returns a warning if the certificate has expired, or has less than a tenth of its validity left. Automatic
    /// renewal happens before that.
    #[expect(clippy::disallowed_methods, reason = "a certificate expires by the wall clock")]
    pub fn warning(&self) -> Option<String> {
        self.warning_at(SystemTime::now())
    }

    fn warning_at(&self, now: SystemTime) -> Option<String> {
        let ValidityPeriod { begin, end } = (*self.current.lock())?;
        let verifiers = self.verifiers;
        match end.duration_since(now) {
            Ok(left) if left * 10 < end.duration_since(begin).unwrap_or_default() => Some(format!(
                "the certificate expires in {}: renew it, or {verifiers} will refuse it",
                format_duration(left)
            )),
            Ok(_) => None,
            Err(past) => Some(format!(
                "the certificate expired {} ago, and {verifiers} refuse it: renew it",
                format_duration(past.duration())
            )),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a certificate expires by the wall clock")]
pub(super) fn has_expired(certificate: &[u8]) -> bool {
    ValidityPeriod::of_certificate(certificate).is_some_and(|period| period.end <= SystemTime::now())
}

fn format_duration(time: Duration) -> String {
    match time.as_secs() / 3600 {
        0 => "less than an hour".to_owned(),
        1 => "1 hour".to_owned(),
        hours @ ..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    const CERT_FILE_NAME: &str = "cert.pem";
    const DAY: Duration = Duration::from_secs(86_400);

    fn test_certificate(begin_year: i32, end_year: i32) -> Vec<u8> {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_before = date_time_ymd(begin_year, 1, 1);
        params.not_after = date_time_ymd(end_year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn expired_or_expiring_certificate_causes_a_warning() {
        let expiry = CertificateExpiry::new("browsers");
        assert_eq!((expiry.expires_at(), expiry.warning()), (None, None));
        // The first date is written as UTCTime, the second as GeneralizedTime.
        #[expect(clippy::disallowed_methods, reason = "a test")]
        expiry
            .install_certificate_at(
                CERT_FILE_NAME.as_ref(),
                &test_certificate(2049, 2050),
                || Ok(()),
                SystemTime::now(),
            )
            .unwrap();
        let end = expiry.expires_at().unwrap();
        let ValidityPeriod { begin, .. } = expiry.current.lock().unwrap();
        assert_eq!(end.duration_since(begin).unwrap(), DAY * 365);
        let warning = |now| expiry.warning_at(now);
        assert_eq!(warning(end - DAY * 40), None, "more than a tenth of the 365 days is left");
        assert_eq!(
            warning(end - DAY * 30).unwrap(),
            "the certificate expires in 30 days: renew it, or browsers will refuse it"
        );
        assert_eq!(
            warning(end + DAY).unwrap(),
            "the certificate expired 24 hours ago, and browsers refuse it: renew it"
        );
    }

    #[test]
    fn an_expired_certificate_replaces_only_an_expired_one() {
        let until_2021 = test_certificate(2020, 2021);
        let until_2030 = test_certificate(2020, 2030);
        let until_2040 = test_certificate(2020, 2040);
        let expiry = CertificateExpiry::new("browsers");
        let renew = |next: &[u8], now| expiry.install_certificate_at(CERT_FILE_NAME.as_ref(), next, || Ok(()), now);
        #[expect(clippy::disallowed_methods, reason = "a test")]
        renew(&until_2030, SystemTime::now()).unwrap();
        let end = expiry.expires_at().unwrap();

        assert_eq!(renew(&until_2021, end - DAY).unwrap_err(), "the new certificate in cert.pem has already expired");
        let failing_install = || Err("cannot be used".to_owned());
        assert!(
            expiry.install_certificate_at(CERT_FILE_NAME.as_ref(), &until_2040, failing_install, end - DAY).is_err()
        );
        assert_eq!(expiry.expires_at(), Some(end), "neither failed renewal is recorded");

        renew(&until_2021, end + DAY).expect("the current certificate has expired too");
        renew(&until_2040, end + DAY).unwrap();
        assert!(expiry.expires_at().unwrap() > end);
    }
}
