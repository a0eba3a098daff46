//! Reads the body of a post, in which a polling client sends its packets.

use std::{pin::pin, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout, timeout_at};

use crate::packet::frame::too_large;

/// Timeouts for reading a post.
pub(super) struct PostPatience {
    /// Timeout for the next chunk.
    pause: Duration,
    /// Timeout from the header to the last byte.
    whole: Duration,
}

/// Timeouts that are enough for a megabyte over a poor mobile connection.
pub(super) const PATIENCE: PostPatience =
    PostPatience { pause: Duration::from_secs(10), whole: Duration::from_secs(60) };

/// Size up to which a post that is too long is still read, and discarded. A client that is still writing does not read
/// the response.
const READ_BYTES_MAX: u64 = 16 << 20;

/// Reason why the body of a post could not be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unread {
    /// The body has at least this many bytes, which is more than allowed.
    TooLong(u64),
    TimedOut,
    Broken,
}

/// Reads the body of a post, which may have up to `max` bytes.
pub(super) async fn read<R>(body: R, max: usize, patience: PostPatience) -> Result<Bytes, Unread>
where
    R: http_body::Body<Data = Bytes>,
{
    let (mut body, end) = (pin!(body), Instant::now() + patience.whole);
    let (mut pieces, mut length) = (Vec::new(), 0_u64);
    loop {
        let next = timeout_at(end, timeout(patience.pause, body.frame())).await;
        let Ok(Ok(next)) = next else { return Err(Unread::TimedOut) };
        let Some(frame) = next else { break };
        let Ok(piece) = frame.map_err(|_| Unread::Broken)?.into_data() else { continue };
        length += piece.len() as u64;
        match length <= max as u64 {
            true => pieces.push(piece),
            false => pieces.clear(),
        }
        if length > READ_BYTES_MAX.max(max as u64) {
            break;
        }
    }
    match (length > max as u64, pieces.len()) {
        (true, _) => Err(Unread::TooLong(length)),
        (false, 1) => Ok(pieces.remove(0)),
        (false, _) => Ok(pieces.concat().into()),
    }
}

impl Unread {
    /// The response to the client, whose post could have up to `max` bytes.
    pub fn response(&self, max: usize) -> Response<Body> {
        let (status, body) = match self {
            Self::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, too_long(max)),
            Self::TimedOut => (StatusCode::REQUEST_TIMEOUT, String::new()),
            Self::Broken => (StatusCode::BAD_REQUEST, String::new()),
        };
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

fn too_long(max: usize) -> String {
    format!(r#"{{"code":3,"message":"{}"}}"#, too_large(max))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    fn body(pieces: usize) -> impl http_body::Body<Data = Bytes, Error = Infallible> {
        let piece = || Ok(Frame::data(Bytes::from_static(b"0123456789")));
        StreamBody::new(stream::iter((0..pieces).map(move |_| piece())))
    }

    #[tokio::test]
    async fn a_post_is_read_up_to_its_bound() {
        assert_eq!(read(body(0), 100, PATIENCE).await, Ok(Bytes::new()));
        assert_eq!(read(body(1), 10, PATIENCE).await, Ok("0123456789".into()));
        assert_eq!(read(body(3), 30, PATIENCE).await, Ok("0123456789".repeat(3).into()));
        assert_eq!(read(body(3), 29, PATIENCE).await, Err(Unread::TooLong(30)));
        assert_eq!(read(body(10), 29, PATIENCE).await, Err(Unread::TooLong(100)), "the length that is logged");
    }

    #[tokio::test]
    async fn a_slow_post_has_time_and_a_silent_one_has_not() {
        let step = Duration::from_millis(100);
        let sent = async |pauses: u32, count| {
            let piece = move |n| async move {
                tokio::time::sleep(step * pauses).await;
                (n < count).then(|| (Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"0"))), n + 1))
            };
            let patience = PostPatience { pause: step * 3, whole: step * 10 };
            read(StreamBody::new(stream::unfold(0, piece)), 100, patience).await.map(|body| body.len())
        };
        let all = tokio::join!(sent(1, 5), sent(6, 1), sent(1, 100));
        assert_eq!(all, (Ok(5), Err(Unread::TimedOut), Err(Unread::TimedOut)));
    }
}
