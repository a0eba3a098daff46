//! Reads server-sent events as they arrive.

use std::time::Duration;

use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::timeout;

/// A node sends something every 10 seconds, so a silence this long means that it is gone.
const EVENT_STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit for an event. Real events, even messages, are much smaller.
const SSE_EVENT_BYTES_MAX: usize = 4 << 20;

/// One event. `data` is empty if it only updates the id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerSentEvent {
    pub id: String,
    pub name: String,
    pub data: String,
}

/// Passes each event of a response to `on_event`, until the response ends.
pub async fn read_event_stream(
    response: Response<Incoming>,
    mut on_event: impl FnMut(&ServerSentEvent),
) -> Result<(), String> {
    let mut body = response.into_body();
    let mut buffer = Vec::new();
    loop {
        let frame =
            timeout(EVENT_STREAM_IDLE_TIMEOUT, body.frame()).await.map_err(|_| "it has gone silent".to_owned())?;
        let Some(frame) = frame else { return Ok(()) };
        let frame = frame.map_err(|error| error.to_string())?;
        buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| &**data));
        if buffer.len() > SSE_EVENT_BYTES_MAX {
            return Err("it sent an unterminated event".to_owned());
        }
        dispatch_buffered_sse_events(&mut buffer, &mut on_event);
    }
}

/// Removes each complete event, which ends with an empty line, from the buffer and passes it to `on_event`.
fn dispatch_buffered_sse_events(buffer: &mut Vec<u8>, on_event: &mut impl FnMut(&ServerSentEvent)) {
    let mut consumed = 0;
    while let Some(length) = buffer[consumed..].windows(2).position(|pair| pair == b"\n\n") {
        on_event(&parse_server_sent_event(&String::from_utf8_lossy(&buffer[consumed..consumed + length])));
        consumed += length + 2;
    }
    buffer.drain(..consumed);
}

fn parse_server_sent_event(text: &str) -> ServerSentEvent {
    let mut event = ServerSentEvent::default();
    for (field, value) in text.lines().filter_map(|line| line.split_once(": ")) {
        match field {
            "id" => value.clone_into(&mut event.id),
            "event" => value.clone_into(&mut event.name),
            "data" => value.clone_into(&mut event.data),
            _ => {}
        }
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_reassembled_from_single_bytes() {
        let text = "retry: 1000\nid: 07\n\nid: 08\nevent: message\ndata: {\"text\":\"a: 모임\"}\n\nevent: up\nda";
        let mut buffer = Vec::new();
        let mut seen = Vec::new();
        for byte in text.bytes() {
            buffer.push(byte);
            dispatch_buffered_sse_events(&mut buffer, &mut |event| {
                seen.push((event.id.clone(), event.name.clone(), event.data.clone()))
            });
        }
        let owned = |id: &str, name: &str, data: &str| (id.to_owned(), name.to_owned(), data.to_owned());
        assert_eq!(seen, [owned("07", "", ""), owned("08", "message", "{\"text\":\"a: 모임\"}")]);
        assert_eq!(buffer, b"event: up\nda");
    }
}
