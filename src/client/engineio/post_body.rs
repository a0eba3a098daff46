//! Reads the body of a POST, which carries a polling client's packets.

use std::{pin::pin, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout, timeout_at};

use crate::packet::frame::packet_too_large_reason;

pub(super) struct PostTimeouts {
    /// Timeout for the next chunk.
    idle: Duration,
    /// Timeout from the header to the last byte.
    total: Duration,
}

/// Long enough for a megabyte over a poor mobile connection.
pub(super) const POST_TIMEOUTS: PostTimeouts =
    PostTimeouts { idle: Duration::from_secs(10), total: Duration::from_secs(60) };

/// An oversized post is read and discarded up to this size, because a client reads no response while it is writing.
const POST_DISCARD_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PostError {
    /// The body has at least this many bytes, which is more than allowed.
    TooLong(u64),
    TimedOut,
    Broken,
}

pub(super) async fn read_post_body<R>(body: R, max: usize, timeouts: PostTimeouts) -> Result<Bytes, PostError>
where
    R: http_body::Body<Data = Bytes>,
{
    let mut body = pin!(body);
    let deadline = Instant::now() + timeouts.total;
    let mut pieces = Vec::new();
    let mut length = 0_u64;
    loop {
        let next = timeout_at(deadline, timeout(timeouts.idle, body.frame())).await;
        let frame = match next {
            Ok(Ok(Some(frame))) => frame.map_err(|_| PostError::Broken)?,
            Ok(Ok(None)) => break,
            Ok(Err(_)) | Err(_) => return Err(PostError::TimedOut),
        };
        let Ok(piece) = frame.into_data() else { continue };
        length += piece.len() as u64;
        if length <= max as u64 {
            pieces.push(piece);
        } else {
            pieces.clear();
        }
        if length > POST_DISCARD_BYTES_MAX.max(max as u64) {
            break;
        }
    }
    if length > max as u64 {
        Err(PostError::TooLong(length))
    } else if pieces.len() == 1 {
        Ok(pieces.remove(0))
    } else {
        Ok(pieces.concat().into())
    }
}

impl PostError {
    /// `max` is the size limit that applied to the post.
    pub fn response(&self, max: usize) -> Response<Body> {
        let (status, body) = match self {
            Self::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, post_too_long_error_json(max)),
            Self::TimedOut => (StatusCode::REQUEST_TIMEOUT, String::new()),
            Self::Broken => (StatusCode::BAD_REQUEST, String::new()),
        };
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

fn post_too_long_error_json(max: usize) -> String {
    format!(r#"{{"code":3,"message":"{}"}}"#, packet_too_large_reason(max))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    fn chunked_body(pieces: usize) -> impl http_body::Body<Data = Bytes, Error = Infallible> {
        let piece = || Ok(Frame::data(Bytes::from_static(b"0123456789")));
        StreamBody::new(stream::iter((0..pieces).map(move |_| piece())))
    }

    #[tokio::test]
    async fn post_is_read_up_to_the_size_limit() {
        assert_eq!(read_post_body(chunked_body(0), 100, POST_TIMEOUTS).await, Ok(Bytes::new()));
        assert_eq!(read_post_body(chunked_body(1), 10, POST_TIMEOUTS).await, Ok("0123456789".into()));
        assert_eq!(read_post_body(chunked_body(3), 30, POST_TIMEOUTS).await, Ok("0123456789".repeat(3).into()));
        assert_eq!(read_post_body(chunked_body(3), 29, POST_TIMEOUTS).await, Err(PostError::TooLong(30)));
        assert_eq!(
            read_post_body(chunked_body(10), 29, POST_TIMEOUTS).await,
            Err(PostError::TooLong(100)),
            "the length that is logged"
        );
    }

    #[tokio::test]
    async fn slow_post_is_read_within_the_idle_and_total_timeouts() {
        let step = Duration::from_millis(100);
        let send_bytes = async |steps_per_byte: u32, byte_count| {
            let piece = move |sent| async move {
                tokio::time::sleep(step * steps_per_byte).await;
                (sent < byte_count).then(|| (Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"0"))), sent + 1))
            };
            let timeouts = PostTimeouts { idle: step * 3, total: step * 10 };
            read_post_body(StreamBody::new(stream::unfold(0, piece)), 100, timeouts).await.map(|body| body.len())
        };
        let (in_time, stalled, endless) = tokio::join!(send_bytes(1, 5), send_bytes(6, 1), send_bytes(1, 100));
        assert_eq!(in_time, Ok(5), "5 bytes, one per step, meet both timeouts");
        assert_eq!(stalled, Err(PostError::TimedOut), "6 steps per byte exceed the idle timeout");
        assert_eq!(endless, Err(PostError::TimedOut), "100 bytes, one per step, exceed the total timeout");
    }
}
