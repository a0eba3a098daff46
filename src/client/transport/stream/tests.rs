//! Tests a `ClientStream` over a loopback TCP connection.

use std::os::fd::AsFd;

use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::*;
use crate::{
    client::{Transport, Transports, transport::connection::DetachedConnection},
    packet::frame::{masked_text_frame, text_frame},
    workarounds::{
        outbound_packet_editor::PacketSubstitution,
        preframed_events::{BurstPacket, FramedEventBurst},
    },
};

const BINARY_FRAME_FIRST_BYTE: u8 = 0x82;
const MORE_THAN_KERNEL_BUFFERS: usize = 8 << 20;
const NOT_PROXIED: bool = false;

async fn websocket_pair() -> (ClientStream, TcpStream, Transport) {
    let (stream, client) = stream_pair().await;
    let transport = Transports::default().open_for_test();
    assert!(transport.attach_websocket(&stream.connection(), transport.client_address(), NOT_PROXIED));
    (stream, client, transport)
}

async fn stream_pair() -> (ClientStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (tcp, peer) = listener.accept().await.unwrap();
    (ClientStream::new(MaybeTlsSocket::plain(tcp), peer, Bytes::new(), None).unwrap(), client)
}

#[tokio::test]
async fn bytes_that_were_read_ahead_keep_their_order() {
    let (mut stream, mut client, _transport) = websocket_pair().await;
    let sent: Vec<u8> = (0..300).flat_map(|n| masked_text_frame(format!("42[\"count\",{n}]").as_bytes())).collect();
    client.write_all(&sent).await.unwrap();
    drop(client);
    let mut seen = vec![stream.read_u8().await.unwrap()];
    assert!(!stream.buffered.is_empty(), "reading one byte must have read ahead");
    while let Ok(byte) = stream.read_u8().await {
        seen.push(byte);
    }
    assert_eq!(seen, sent);
}

#[tokio::test]
async fn small_writes_are_not_held_back() {
    let (stream, _client) = stream_pair().await;
    assert!(stream.socket.io.tcp().unwrap().nodelay().unwrap());
}

#[tokio::test]
async fn one_frame_of_a_multi_frame_write_is_replaced() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    transport.substitute_outbound_packet(PacketSubstitution::Exact { from: b"40{1}".to_vec(), to: b"40{22}".to_vec() });
    let written = [text_frame(b"0{}"), text_frame(b"40{1}"), text_frame(b"42[]")].concat();
    assert_eq!(stream.write(&written).await.unwrap(), written.len());
    stream.write_all(&text_frame(b"40{1}")).await.unwrap();
    drop(stream);
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    assert_eq!(
        seen,
        [text_frame(b"0{}"), text_frame(b"40{22}"), text_frame(b"42[]"), text_frame(b"40{1}")].concat(),
        "only the first match is replaced"
    );
}

#[tokio::test]
async fn large_write_is_accepted_and_counts_as_queued_until_sent() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    let payload = vec![7; MORE_THAN_KERNEL_BUFFERS];
    transport.add_queued_bytes(payload.len());
    assert_eq!(stream.write(&payload).await.unwrap(), payload.len());
    assert!(transport.queued_bytes() > 0);
    let (flushed, read) = tokio::join!(stream.flush(), async {
        let mut seen = vec![0; payload.len()];
        client.read_exact(&mut seen).await.map(|_| seen)
    });
    flushed.unwrap();
    assert_eq!(read.unwrap(), payload);
    assert_eq!(transport.queued_bytes(), 0);
}

#[tokio::test]
async fn flush_marker_behind_a_large_burst_is_pending_until_the_burst_is_sent() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    let json = format!(r#"["large","{}",1]"#, "x".repeat(MORE_THAN_KERNEL_BUFFERS));
    let packet = BurstPacket { is_ack: false, ack_id: None, json: &json, attachments: None };
    let burst = FramedEventBurst::for_one_client("/", [packet], None);
    let mut placeholder = Vec::new();
    let send_placeholder = |json| {
        placeholder = text_frame(format!("42{json}").as_bytes());
        Ok::<_, ()>(())
    };
    transport.add_queued_bytes(burst.frames.len());
    transport.outbound_editor().bursts.enqueue(&burst, send_placeholder).unwrap();
    transport.substitute_outbound_packet(PacketSubstitution::Exact { from: b"41".to_vec(), to: b"41".to_vec() });
    let marker = text_frame(b"41");

    assert_eq!(stream.write(&[&placeholder[..], &marker].concat()).await.unwrap(), placeholder.len());
    assert!(transport.outbound_editor().has_pending_edits());
    let mut seen = vec![0; burst.frames.len() + marker.len()];
    let (written, read) = tokio::join!(stream.write_all(&marker), client.read_exact(&mut seen));
    written.and(read).unwrap();
    assert!(seen == [&burst.frames[..], &marker].concat());
    assert!(!transport.outbound_editor().has_pending_edits());
}

#[tokio::test]
async fn event_is_held_while_its_namespaces_disconnect_is_unwritten() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    transport.substitute_outbound_packet(PacketSubstitution::Exact { from: b"41".to_vec(), to: b"41".to_vec() });
    let [pong, event] = [b"3".as_slice(), br#"42["late"]"#].map(masked_text_frame);
    client.write_all(&[&pong[..], &event].concat()).await.unwrap();

    expect_stream_bytes(&mut stream, &pong).await;
    assert!(stream.read_u8().now_or_never().is_none());
    stream.write_all(&text_frame(b"41")).await.unwrap();
    expect_stream_bytes(&mut stream, &event).await;
}

#[tokio::test]
async fn nothing_is_sent_after_a_cut() {
    let (mut stream, mut client) = stream_pair().await;
    stream.write_all(b"before").await.unwrap();
    let connection = stream.connection();
    connection.cut();
    connection.cut(); // A second cut must be harmless.
    assert!(connection.is_closed());
    stream.write_all(b"after").await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    assert_eq!(seen, b"before");
}

const HANDSHAKE_RESPONSE: &[u8] = b"101";

async fn pair_with_held_response() -> (ClientStream, TcpStream) {
    let (mut stream, client, _) = websocket_pair().await;
    stream.connection().hold_handshake_response();
    stream.write_all(HANDSHAKE_RESPONSE).await.unwrap();
    stream.flush().await.unwrap();
    (stream, client)
}

/// Returns all that the client receives. The client then closes its end, and the stream reads the end of its input,
/// which completes a graceful close.
async fn receive_until_closed(mut stream: ClientStream, mut client: TcpStream) -> Vec<u8> {
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    drop(client);
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    seen
}

#[tokio::test]
async fn cut_before_the_first_frame_sends_no_handshake_response() {
    let (stream, client) = pair_with_held_response().await;
    stream.connection().cut();
    assert_eq!(receive_until_closed(stream, client).await, b"");
}

#[tokio::test]
async fn graceful_close_before_the_first_frame_sends_no_handshake_response() {
    let (stream, client) = pair_with_held_response().await;
    let connection = stream.connection();
    let ((), seen) = tokio::join!(connection.close_gracefully(), receive_until_closed(stream, client));
    assert_eq!(seen, b"");
}

#[tokio::test]
async fn handshake_response_is_sent_with_the_first_frame() {
    let (mut stream, client) = pair_with_held_response().await;
    stream.write_all(&text_frame(b"0{}")).await.unwrap();
    let connection = stream.connection();
    let ((), seen) = tokio::join!(connection.close_gracefully(), receive_until_closed(stream, client));
    assert_eq!(seen, [HANDSHAKE_RESPONSE, &text_frame(b"0{}")[..]].concat());
}

#[tokio::test]
async fn a_cut_wakes_a_reader_and_a_writer_that_wait() {
    const CHUNK_BYTES: usize = 1 << 16;
    const BYTES_BEFORE_CUT: usize = 1 << 20;
    let (stream, _client, _) = websocket_pair().await;
    let connection = stream.connection();
    let (mut reads, mut writes) = tokio::io::split(stream);
    let reader = tokio::spawn(async move { reads.read(&mut [0; 8]).await.unwrap() });
    // The client reads nothing, so the writer eventually waits. The cut is spawned, so it runs when the writer yields.
    let writer = tokio::spawn(async move {
        let mut written = 0;
        loop {
            written += CHUNK_BYTES;
            writes.write_all(&[0; CHUNK_BYTES]).await.unwrap();
            if writes.flush().await.is_err() || connection.is_closed() {
                return connection;
            }
            if written > BYTES_BEFORE_CUT {
                let connection = connection.clone();
                tokio::spawn(async move { connection.cut() });
            }
        }
    });
    assert_eq!(reader.await.unwrap(), 0);
    writer.await.unwrap().closed().await;
}

#[tokio::test]
async fn graceful_close_writes_accepted_bytes_and_then_the_close_frame() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    transport.outbound_editor().set_needs_close_frame(true);
    let connection = stream.connection();
    let payload = text_frame(&[b'x'; 60_000]).repeat(100);
    assert_eq!(stream.write(&payload).await.unwrap(), payload.len());
    let closing = tokio::spawn(async move { connection.close_gracefully().await });
    let close_frame = crate::packet::frame::CLOSE_RESTART_FRAME;
    let mut seen = vec![0; payload.len() + close_frame.len()];
    client.read_exact(&mut seen).await.unwrap();
    assert_eq!(seen[payload.len()..], close_frame);
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0, "the stream ends after the close frame");
    client.write_all(b"too late").await.unwrap();
    drop(client);
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0, "later bytes are discarded");
    closing.await.unwrap();
}

/// Asserts that the stream yields exactly `wanted`. The buffer is larger, so that extra bytes would show.
async fn expect_stream_bytes(stream: &mut ClientStream, wanted: &[u8]) {
    let mut seen = Vec::with_capacity(1024);
    while seen.len() < wanted.len() {
        assert_ne!(stream.read_buf(&mut seen).await.unwrap(), 0);
    }
    assert_eq!(seen, wanted);
}

/// Keeps reading, because only a running reader notices a pause.
async fn read_until_detached(stream: &mut ClientStream, transport: &Transport) -> DetachedConnection {
    let connection = stream.connection();
    let detach = async {
        loop {
            let progress = transport.0.progress.notified();
            match connection.detach_from_process() {
                Some(detached) => break detached,
                None => progress.await,
            }
        }
    };
    tokio::select! {
        read = stream.read_u8() => panic!("the paused stream read {read:?}"),
        detached = detach => detached,
    }
}

#[tokio::test]
async fn connection_detaches_between_two_packets_and_loses_no_byte() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    let connection = stream.connection();
    let event = masked_text_frame(br#"451-["file",{"_placeholder":true,"num":0}]"#);
    let mut attachment = masked_text_frame(b"bytes");
    attachment[0] = BINARY_FRAME_FIRST_BYTE;
    let later_events = [masked_text_frame(br#"42["a"]"#), masked_text_frame(br#"42["b"]"#)].concat();
    let inside_first_event = 10;
    let (sent_before_detach, sent_after_detach) = later_events.split_at(inside_first_event);

    // In an upgrade in place, the old process finishes reading the event and its attachment, and then detaches.
    client.write_all(&event).await.unwrap();
    expect_stream_bytes(&mut stream, &event).await;
    connection.pause_reading();
    assert!(connection.detach_from_process().is_none(), "an attachment is missing");
    client.write_all(&[&attachment[..], sent_before_detach].concat()).await.unwrap();
    expect_stream_bytes(&mut stream, &attachment).await;
    stream.write_all(&text_frame(b"43[]")).await.unwrap();
    let detached = read_until_detached(&mut stream, &transport).await;
    assert_eq!(detached.unread, sent_before_detach);
    stream.write_all(b"nobody gets this").await.unwrap();
    stream.shutdown().await.unwrap();
    let tcp = std::net::TcpStream::from(detached.stream().tcp().unwrap().as_fd().try_clone_to_owned().unwrap());
    drop((stream, detached));

    // The new process inherits the socket. It reads an injected CONNECT, and the rest only once it has resumed.
    let transport = Transports::default().open_for_test();
    let socket = MaybeTlsSocket::plain(TcpStream::from_std(tcp).unwrap());
    let connect = Bytes::from(masked_text_frame(b"40"));
    let peer = connection.peer();
    let unread = sent_before_detach.to_vec();
    let mut stream = ClientStream::from_inherited(socket, peer, connect.clone(), unread, None).unwrap();
    let connection = stream.connection();
    assert!(transport.attach_websocket(&connection, peer, NOT_PROXIED));
    expect_stream_bytes(&mut stream, &connect).await;
    client.write_all(sent_after_detach).await.unwrap();
    let early = tokio::time::timeout(std::time::Duration::from_millis(20), stream.read_u8()).await;
    assert!(early.is_err(), "nothing may be read before the CONNECT has a reply");
    connection.resume_reading();
    expect_stream_bytes(&mut stream, &later_events).await;
    stream.write_all(&text_frame(b"42[3]")).await.unwrap();
    drop(stream);
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    assert_eq!(seen, [text_frame(b"43[]"), text_frame(b"42[3]")].concat(), "one frame from each process");
}

#[tokio::test]
async fn resumed_connection_delivers_the_held_bytes() {
    let (mut stream, mut client, transport) = websocket_pair().await;
    let connection = stream.connection();
    connection.pause_reading();
    client.write_all(&masked_text_frame(br#"42["a"]"#)).await.unwrap();
    tokio::select! {
        read = stream.read_u8() => panic!("the paused stream read {read:?}"),
        () = transport.0.progress.notified() => {}
    }
    assert!(connection.is_paused());
    connection.resume_reading();
    assert!(!connection.is_paused() && connection.detach_from_process().is_none());
    expect_stream_bytes(&mut stream, &masked_text_frame(br#"42["a"]"#)).await;
}

#[tokio::test]
async fn graceful_close_times_out_if_the_peer_does_not_read() {
    let (mut stream, _client) = stream_pair().await;
    let connection = stream.connection();
    stream.write_all(&vec![0; MORE_THAN_KERNEL_BUFFERS]).await.unwrap();
    connection.close_gracefully().await;
    assert!(connection.is_closed());
}
