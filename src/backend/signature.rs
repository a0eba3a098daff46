//! Signs requests according to [Standard Webhooks](https://www.standardwebhooks.com), which has libraries for most
//! languages.

use std::{path::PathBuf, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName};
use moim_raft::user_file::{self, FileReadResult, FileWatcher};
use parking_lot::RwLock;
use ring::hmac;

/// Shortest secret that the scheme allows.
const SECRET_BYTES_MIN: usize = 24;
const SECRET_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Signs with the secrets in `backend.secret-file`.
#[derive(Default)]
pub struct RequestSigner {
    keys: RwLock<Vec<hmac::Key>>,
    pub(super) watcher: FileWatcher,
}

impl RequestSigner {
    /// # Errors
    /// If a file contains no valid secret.
    pub fn open(files: &[String]) -> Result<Self, String> {
        let watcher = FileWatcher::open(files.iter().map(PathBuf::from).collect(), SECRET_POLL_INTERVAL);
        let signer = Self { keys: RwLock::default(), watcher };
        signer.load(signer.watcher.contents())?;
        Ok(signer)
    }

    /// Reloads the secrets when their files change. Never returns.
    pub async fn watch(&self) {
        let reload = |contents: &[FileReadResult]| {
            self.load(contents).map(|()| tracing::info!("backend.secret-file was reloaded"))
        };
        self.watcher.clone().run(reload, |why| tracing::warn!("{why}. The previous secrets stay in use")).await;
    }

    fn load(&self, contents: &[FileReadResult]) -> Result<(), String> {
        let keys = self.watcher.files().iter().zip(contents).map(|(file, content)| {
            let secret = content.clone().and_then(|content| parse_secret(&content));
            let key = secret.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, &secret));
            key.map_err(|why| format!("backend.secret-file {}: {why}", user_file::redacted_path(file)))
        });
        *self.keys.write() = keys.collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Returns a request's headers, with one signature per secret. `now` is the time since the Unix epoch.
    pub fn headers(&self, id: &str, now: Duration, body: &str) -> HeaderMap {
        let signed = format!("{id}.{}.{body}", now.as_secs());
        let sign = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, signed.as_bytes())));
        let keys = self.keys.read();
        let signatures = keys.iter().map(sign).collect::<Vec<_>>().join(" ");
        [("webhook-id", id), ("webhook-timestamp", &now.as_secs().to_string()), ("webhook-signature", &signatures)]
            .into_iter()
            .filter_map(|(name, value)| Some((HeaderName::from_static(name), value.parse().ok()?)))
            .collect()
    }
}

/// Decodes a secret as the scheme's libraries do. The hex output of `moim token secret` is also valid base64.
fn parse_secret(content: &[u8]) -> Result<Vec<u8>, String> {
    let text = user_file::text(content)?;
    let text = user_file::extract_bare_secret(&text);
    let secret = STANDARD.decode(text.strip_prefix("whsec_").unwrap_or(text)).unwrap_or_default();
    if secret.len() >= SECRET_BYTES_MIN {
        Ok(secret)
    } else {
        Err(format!(
            "a secret must be one line with at least {SECRET_BYTES_MIN} bytes in standard base64 (with + and /, and \
             padded with =), with or without a whsec_ prefix; \"moim token secret\" generates one"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_read_as_people_save_it_or_refused() {
        let text = STANDARD.encode([251; 32]);
        for form in [format!("{text}\n"), format!("\u{feff}whsec_{text}\r\n"), format!("SECRET=\"whsec_{text}\"")] {
            assert_eq!(parse_secret(form.as_bytes()), Ok(vec![251; 32]), "{form}");
        }
        for wrong in ["", "whsec_", &text[..28], "correct horse battery staple and so on"] {
            assert!(parse_secret(wrong.as_bytes()).unwrap_err().contains("moim token secret"), "{wrong}");
        }
    }
}
