//! Reads extra request headers from a file, for a backend behind a gateway that requires `Authorization` or an API key.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use http::{HeaderMap, HeaderName, HeaderValue};
use moim_raft::user_file::{self, FileReadResult, FileWatcher};
use parking_lot::RwLock;

const HEADER_FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Limits all headers together, because common servers refuse a larger request head.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// Headers that frame, describe or sign a request.
const RESERVED_HEADERS: [&str; 13] = [
    "accept",
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "transfer-encoding",
    "upgrade",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];

/// The headers in `backend.headers-file` or `webhook.headers-file`. Empty if the setting is missing.
#[derive(Default)]
pub struct HeaderFile {
    setting: &'static str,
    pub(super) watcher: FileWatcher,
    headers: RwLock<HeaderMap>,
}

impl HeaderFile {
    /// # Errors
    /// If the file is unreadable, or a line is not a header.
    pub fn read(setting: &'static str, file: Option<&Path>) -> Result<Self, String> {
        let watcher = FileWatcher::open(file.into_iter().map(PathBuf::from).collect(), HEADER_FILE_POLL_INTERVAL);
        let opened = Self { setting, watcher, headers: RwLock::default() };
        opened.load(opened.watcher.contents())?;
        Ok(opened)
    }

    pub fn headers(&self) -> HeaderMap {
        self.headers.read().clone()
    }

    /// Reloads the file when it changes. Never returns.
    pub async fn watch(&self) {
        let reload =
            |contents: &[FileReadResult]| self.load(contents).map(|()| tracing::info!("{} was reloaded", self.setting));
        self.watcher.clone().run(reload, |why| tracing::warn!("{why}. The previous headers stay in use")).await;
    }

    /// `contents` has one item, or none if the setting is missing.
    fn load(&self, contents: &[FileReadResult]) -> Result<(), String> {
        for (file, content) in self.watcher.files().iter().zip(contents) {
            let headers = content.clone().and_then(|content| parse_headers(&user_file::text(&content)?));
            *self.headers.write() =
                headers.map_err(|why| format!("{} {}: {why}", self.setting, user_file::redacted_path(file)))?;
        }
        Ok(())
    }
}

/// An empty file is refused, because it is probably still being written.
fn parse_headers(text: &str) -> Result<HeaderMap, String> {
    if text.trim().is_empty() {
        return Err("it is empty; write a line such as Authorization: Bearer TOKEN".to_owned());
    }
    if text.len() > HEADER_BYTES_MAX {
        return Err(format!("it is larger than {} KiB; it should contain only the headers", HEADER_BYTES_MAX >> 10));
    }
    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = parse_header(line).map_err(|why| format!("line {number}: {why}"))?;
        if headers.insert(name, value).is_some() {
            return Err(format!("line {number}: an earlier line has the same header; remove one of them"));
        }
    }
    Ok(headers)
}

/// Errors never quote the value, because it is a secret.
fn parse_header(line: &str) -> Result<(HeaderName, HeaderValue), String> {
    const FORM: &str = "write a name, a colon and a value, without quotes, such as Authorization: Bearer TOKEN";
    if line.starts_with('\'') {
        return Err(FORM.to_owned());
    }
    let (name, value) = line.split_once(':').ok_or(FORM)?;
    let name: HeaderName = name.trim().parse().map_err(|_| FORM)?;
    if RESERVED_HEADERS.contains(&name.as_str()) {
        return Err(format!("the header {name} cannot be set; remove this line"));
    }
    let value = value.trim();
    if value.is_empty() || value.starts_with(['"', '\'']) {
        return Err(FORM.to_owned());
    }
    let mut parsed = HeaderValue::from_str(value)
        .map_err(|_| "a value may have only printable ASCII characters; look for an invisible one")?;
    parsed.set_sensitive(true);
    Ok((name, parsed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_one_header() {
        let headers = parse_headers("# gateway\r\n\r\n Authorization :  Bearer a:b \r\nX-Key:1").unwrap();
        assert_eq!(headers.len(), 2);
        assert_eq!([&headers["authorization"], &headers["x-key"]], ["Bearer a:b", "1"]);
        assert!(parse_headers("# no headers").unwrap().is_empty());
    }

    #[test]
    fn error_names_the_cause_and_not_the_secret() {
        for (text, cause) in [
            ("\n", "it is empty"),
            ("s3cret", "line 1: write a name"),
            ("Authorization=Bearer s3cret", "line 1: write a name"),
            ("'Authorization: Bearer s3cret'", "without quotes"),
            ("Authorization: \"Bearer s3cret\"", "without quotes"),
            ("Authorization:", "a value"),
            ("Authorization: Bearer\u{a0}s3cret", "printable ASCII"),
            ("A: s3cret\na: s3cret", "line 2: an earlier line"),
            ("Content-Length: 1", "content-length cannot be set"),
            (&"s3cret".repeat(3000), "16 KiB"),
        ] {
            let error = parse_headers(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
    }
}
