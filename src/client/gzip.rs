//! Compresses HTTP responses with gzip.

use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, header::ACCEPT_ENCODING};

/// Smaller bodies fit into one TCP segment and are not compressed, as in Socket.IO's server.
const COMPRESSED_BYTES_MIN: usize = 1024;

/// True if a request's `Accept-Encoding` allows gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let encodings = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|encodings| encodings.to_str().ok());
    encodings.flat_map(|encodings| encodings.split(',')).any(|encoding| {
        let (name, weight) = encoding.split_once(';').unwrap_or((encoding, "q=1"));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

/// Compresses a body, or returns `None` if it is small or would not shrink. Uses the fastest level, because this thread
/// serves other clients too.
pub(super) fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() < COMPRESSED_BYTES_MIN {
        return None;
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).ok()?;
    encoder.finish().ok().filter(|compressed| compressed.len() < body.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_accepted_if_it_is_listed_with_a_weight_above_zero() {
        let accepts =
            |value: &str| accepts_gzip(&[(ACCEPT_ENCODING, value.parse().expect("a value"))].into_iter().collect());
        assert_eq!(["gzip", "br, GZIP", "deflate, gzip; q=0.5"].map(accepts), [true; 3]);
        assert_eq!(["", "identity", "gzip;q=0, br", "gzip; q=0.0", "gzipped"].map(accepts), [false; 5]);
    }
}
