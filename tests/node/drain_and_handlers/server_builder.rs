//! Tests a server that an application builds itself, with its HTTP routes on the same port.

use std::net::SocketAddr;

use moim::{
    Auth, Config, Data, Error, Server, SocketRef,
    axum::{Router, extract::ConnectInfo, routing::get},
};
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::oneshot,
    time::timeout,
};

use super::{TEST_WAIT_TIMEOUT, client_port, http, wait_for_packet};

/// Returns the settings that an application must provide, with free ports.
fn minimal_config(data: &TempDir) -> Config {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let data = data.path().join("data");
    Config { data, client: any, admin: any, peer: any, auth: Some(Auth::Open), ..Config::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn app_serves_its_routes_and_handlers_on_one_port() {
    let data = tempfile::tempdir().expect("a directory");
    let (stop, stopped) = oneshot::channel::<()>();
    let server = Server::builder(Config { origins: vec!["*".to_owned()], ..minimal_config(&data) })
        .on("/game", async |socket: SocketRef| socket.join("table"))
        .event("/game", "add", async |socket: SocketRef, Data::<(i64, i64)>((a, b))| {
            socket.emit("sum", &(a + b)).expect("it is there");
        })
        .build()
        .expect("nothing is missing");
    let server = server.with_graceful_shutdown(async { _ = stopped.await });
    let addresses = server.addresses();
    assert!([addresses.client, addresses.admin, addresses.peer].iter().all(|address| address.port() != 0));
    let cluster = server.cluster();
    let bell = async move || {
        let io = cluster.io().await.expect("it runs");
        let game = io.of("/game").expect("it is served").to("table");
        game.emit("bell", &1).await.expect("sent");
    };
    let app = Router::new()
        .route("/score", get(async |ConnectInfo(from): ConnectInfo<SocketAddr>| from.to_string()))
        .route("/bell", get(bell));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let running = tokio::spawn(server.serve(listener, app));

    // The application's routes are served before the node is ready, and moim adds no CORS headers to them.
    let headers = "Host: localhost\r\nOrigin: https://other.example\r\n";
    let (head, score) = http::send_http_request(address, "GET", "/score", headers, "").await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 200") && score.starts_with("127.0.0.1:"), "{head}\n{score}");
    assert!(!head.contains("access-control"), "{head}");
    let (head, _) = http::send_http_request(address, "GET", "/", headers, "").await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 404"), "the application has no such page: {head}");
    let (head, _) =
        http::send_http_request(address, "GET", "/socket.io/socket.io.js", headers, "").await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("allow-origin: https://other.example"), "{head}");
    assert!(head.contains("vary: Origin") && head.to_lowercase().contains("vary: accept-encoding"), "{head}");

    http::wait_for_node_ready(address).await;
    let tcp = TcpStream::connect(address).await.expect("accepted");
    let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
    let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
    client_port::send_packet(&mut ws, "40/game,").await;
    client_port::send_packet(&mut ws, r#"42/game,["add",2,3]"#).await;
    assert_eq!(wait_for_packet(&mut ws, r#"42/game,["sum""#).await, r#"42/game,["sum",5]"#);
    let (head, _) = http::send_http_request(address, "GET", "/bell", headers, "").await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert_eq!(wait_for_packet(&mut ws, r#"42/game,["bell""#).await, r#"42/game,["bell",1]"#);

    drop(stop);
    let ended = timeout(TEST_WAIT_TIMEOUT, running).await.expect("it ends").expect("no panic");
    assert_eq!(ended, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_errors_explain_the_fix() {
    let data = tempfile::tempdir().expect("a directory");
    let build_error = |config: Config| Server::builder(config).build().err().map(|error| format!("{error:?}"));
    let no_auth = build_error(Config { auth: None, ..minimal_config(&data) }).expect("`auth` is required");
    assert!(no_auth.starts_with("the settings do not say how to authenticate users. Set `auth`"), "{no_auth}");

    let server = Server::builder(minimal_config(&data)).build().expect("nothing is missing");
    let taken = server.addresses();
    let why = build_error(Config { admin: taken.admin, ..minimal_config(&data) }).expect("the port is taken");
    assert!(why.starts_with(&format!("`admin` {}: ", taken.admin)) && why.contains("choose another"), "{why}");

    // Only one node may use a data directory. The second returns an error, so that `main` does not exit with 0.
    let other = Server::builder(minimal_config(&data)).build().expect("it has ports of its own");
    let (stop, stopped) = oneshot::channel::<()>();
    let first = tokio::spawn(server.with_graceful_shutdown(async { _ = stopped.await }).run());
    http::wait_for_node_ready(taken.client).await;
    let refused = timeout(TEST_WAIT_TIMEOUT, other.run()).await.expect("it ends").expect_err("the directory is in use");
    assert!(matches!(refused, Error::Unsafe(_)), "{refused}");
    drop(stop);
    assert_eq!(timeout(TEST_WAIT_TIMEOUT, first).await.expect("it ends").expect("no panic"), Ok(()));
}
