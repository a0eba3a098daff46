//! Tests how transports end, and how connects in progress are counted.

use std::{task::Poll, time::Duration};

use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{stream::ClientStream, tls_stream::MaybeTlsSocket, *};
use crate::workarounds::outbound_packet_editor::PacketSubstitution;

const NOT_PROXIED: bool = false;

/// Returns a WebSocket transport, the stream that socketioxide writes to, and the client's end.
async fn websocket_transport() -> (Transport, ClientStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (tcp, peer) = listener.accept().await.unwrap();
    let stream = ClientStream::new(MaybeTlsSocket::plain(tcp), peer, Bytes::new(), None).unwrap();
    let connection = stream.connection();
    let transport = table::Transports::default().open_for_test();
    assert!(transport.attach_websocket(&connection, peer, NOT_PROXIED));
    (transport, stream, client)
}

#[tokio::test]
async fn connect_reply_is_still_replaced_while_the_transport_ends() {
    let (transport, mut stream, mut client) = websocket_transport().await;
    let frame = |text: &str| [&[0x81, text.len() as u8], text.as_bytes()].concat();
    transport.substitute_outbound_packet(PacketSubstitution::Exact {
        from: b"40{}".to_vec(),
        to: b"40{\"pid\":1}".to_vec(),
    });
    // Another task has begun to end the transport, but has not reached the connection yet.
    assert!(transport.mark_ended_and_unregister());
    transport.substitute_outbound_packet(PacketSubstitution::Exact {
        from: b"40/a,{}".to_vec(),
        to: b"40/a,{\"pid\":2}".to_vec(),
    });
    stream.write_all(&[frame("40{}"), frame("40/a,{}")].concat()).await.unwrap();
    drop(stream);
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    assert_eq!(seen, [frame("40{\"pid\":1}"), frame("40/a,{\"pid\":2}")].concat());
}

#[tokio::test]
async fn cut_stops_writes_while_another_caller_ends_the_transport() {
    let (transport, mut stream, mut client) = websocket_transport().await;
    // Another caller has begun to end the transport, but has not reached the connection yet.
    assert!(transport.mark_ended_and_unregister());
    transport.cut();
    stream.write_all(b"44").await.unwrap();
    drop(stream);
    let mut seen = Vec::new();
    client.read_to_end(&mut seen).await.unwrap();
    assert!(seen.is_empty(), "{seen:?}");
}

#[tokio::test]
async fn a_transport_and_its_websocket_do_not_keep_each_other_alive() {
    let (transport, stream, _client) = websocket_transport().await;
    let shared_state = Arc::downgrade(&transport.0);
    drop(stream);
    assert!(transport.is_closed() && transport.is_websocket());
    drop(transport);
    assert!(shared_state.upgrade().is_none());
}

#[tokio::test]
async fn a_transport_ends_if_its_new_websocket_has_ended_already() {
    let (_, stream, _client) = websocket_transport().await;
    let connection = stream.connection();
    let transport = table::Transports::default().open_for_test();
    connection.cut();
    transport.attach_websocket(&connection, connection.peer(), NOT_PROXIED);
    assert!(transport.is_closed());
}

#[tokio::test]
async fn a_connect_that_hangs_stops_counting_and_can_still_finish() {
    let transports = table::Transports::default();
    let (admit, admitted) = tokio::sync::oneshot::channel();
    let mut connect = std::pin::pin!(transports.track_connect(admitted));
    assert!(connect.as_mut().now_or_never().is_none());
    assert_eq!(transports.connects_in_progress(), 1);
    let uncounted = std::future::poll_fn(|context| {
        assert!(connect.as_mut().poll(context).is_pending());
        if transports.connects_in_progress() == 0 { Poll::Ready(()) } else { Poll::Pending }
    });
    tokio::time::timeout(Duration::from_secs(60), uncounted).await.unwrap();
    admit.send(()).unwrap();
    assert_eq!(connect.await, Ok(()));
}
