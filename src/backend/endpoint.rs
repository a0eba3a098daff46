//! Posts JSON to one URL of the application's backend, with a timeout and a concurrency limit. No single client address
//! can take all slots.

use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Uri, header};
use http_body_util::Full;
use tokio::time::timeout;

use super::header_file::HeaderFile;
use crate::{
    config::backend_urls::parse_url_setting,
    http_client::{HttpClient, Idempotent},
    limits::address_quota::{AddressQuota, QuotaPermit},
};

pub struct Endpoint {
    url: Uri,
    pub client: HttpClient,
    quota: AddressQuota,
    pub timeout: Duration,
    header_file: Arc<HeaderFile>,
}

pub struct JsonRequest {
    pub headers: HeaderMap,
    pub body: String,
    pub response_bytes_max: usize,
    /// True to retry if the backend closes an idle connection just as the request is written.
    pub is_idempotent: bool,
}

/// Why a request has no usable response.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// No slot became free within the timeout. Names whose limit was hit, e.g. "this node".
    Busy(&'static str),
    Timeout(Duration),
    Connect(String),
    Other(String),
}

impl fmt::Display for RequestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy(owner) => write!(f, "a request was not sent, because {owner} has too many in flight"),
            Self::Timeout(timeout) => write!(f, "no response within {} ms", timeout.as_millis()),
            Self::Connect(why) | Self::Other(why) => f.write_str(why),
        }
    }
}

impl Endpoint {
    /// # Errors
    /// If the URL is unusable. The error names its `setting`.
    pub fn open(setting: &str, url: &str, timeout: Duration, concurrency_max: usize) -> Result<Self, String> {
        let url = parse_url_setting(url).map_err(|why| format!("{setting} {why}"))?;
        let client = HttpClient::from_env(&url).map_err(|why| format!("{setting}: {why}"))?;
        Ok(Self { url, client, quota: AddressQuota::new(concurrency_max), timeout, header_file: Arc::default() })
    }

    pub fn set_header_file(&mut self, file: &Arc<HeaderFile>) {
        self.header_file = file.clone();
    }

    /// Waits for a slot for this client address. The wait has a separate timeout, because under overload every request
    /// would otherwise be sent with too little time left, and all would fail.
    pub async fn acquire_slot(&self, address: IpAddr) -> Result<QuotaPermit, RequestFailure> {
        timeout(self.timeout, self.quota.acquire(address)).await.map_err(|_| RequestFailure::Busy("this node"))
    }

    pub async fn post(&self, request: JsonRequest) -> Result<Response<Bytes>, RequestFailure> {
        let JsonRequest { headers, body, response_bytes_max, is_idempotent } = request;
        let mut request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| RequestFailure::Other(error.to_string()))?;
        request.headers_mut().extend(headers);
        request.headers_mut().extend(self.header_file.headers());
        if is_idempotent {
            request.extensions_mut().insert(Idempotent);
        }
        let response = timeout(self.timeout, self.client.fetch(request, response_bytes_max)).await;
        response.map_err(|_| RequestFailure::Timeout(self.timeout))?.map_err(|error| {
            if error.is_connect { RequestFailure::Connect(error.why) } else { RequestFailure::Other(error.why) }
        })
    }
}
