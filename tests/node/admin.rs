//! Tests the admin port of a single real node: access checks, routes and errors.

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::single_node_fixture::{SingleNodeFixture, wait_for_packet};

#[tokio::test(flavor = "multi_thread")]
async fn admin_port_rejects_foreign_hosts_and_origins_on_known_and_unknown_routes() {
    let node = SingleNodeFixture::start().await;
    let routes = [
        ("GET", "/livez"),
        ("GET", "/v1/cluster"),
        ("GET", "/v1/nothing"),
        ("PUT", "/v1/cluster"),
        ("POST", "/v1/drain"),
    ];
    let foreign = [
        "Host: moim.example\r\n",
        "Host: localhost\r\nOrigin: http://moim.example\r\n",
        "Host: localhost:3100\r\nOrigin: http://localhost:3000\r\n",
        "Host: localhost\r\nSec-Fetch-Site: cross-site\r\n",
    ];
    for (method, path) in routes {
        for headers in foreign {
            let (status, body) = node.admin_request(method, path, headers).await.expect("a response");
            let body: Value = serde_json::from_str(&body).expect("JSON");
            assert_eq!((status, &body["error"]["code"]), (403, &json!("forbidden")), "{method} {path} {headers}");
        }
    }
    assert_eq!(node.try_admin_get("/readyz").await, Some((200, "ready".to_owned())), "no drain has begun");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_error_responses_have_the_same_json_shape() {
    let node = SingleNodeFixture::start().await;
    let table = [
        ("GET", "/v1/nothing", 404, "not_found"),
        ("GET", "/v1/rooms/nowhere", 404, "not_found"),
        ("GET", "/v1/rooms/nowhere/messages", 404, "not_found"),
        ("GET", "/v1/sids/nobody", 404, "not_found"),
        ("GET", "/v1/users/nobody", 404, "not_found"),
        ("GET", "/v1/state/hash?index=999999999", 404, "not_found"),
        ("POST", "/v1/nodes/nobody/drain", 404, "not_found"),
        ("GET", "/v1/rooms/%FF", 400, "bad_request"),
        ("GET", "/v1/rooms?limit=0", 400, "bad_request"),
        ("GET", "/v1/rooms?limit=1001", 400, "bad_request"),
        ("GET", "/v1/sids?limit=-1", 400, "bad_request"),
        ("GET", "/v1/users?limit=", 400, "bad_request"),
        ("GET", "/v1/sids?after=short", 400, "bad_request"),
        ("GET", "/v1/sids?ns=", 400, "bad_request"),
        ("GET", "/v1/gaps?after=x", 400, "bad_request"),
        ("GET", "/v1/state?consistency=maybe", 400, "bad_request"),
        ("GET", "/v1/state/hash?index=x", 400, "bad_request"),
        ("GET", "/v1/cluster?unknown=1", 400, "bad_request"),
        ("GET", "/v1/rooms?prefx=a", 400, "bad_request"),
        ("POST", "/v1/drain?focre=true", 400, "bad_request"),
        ("GET", "/v1/rooms?ns=/nowhere", 404, "not_found"),
        ("GET", "/v1/state?ns=/nowhere", 404, "not_found"),
        ("POST", "/v1/drain?force=perhaps", 400, "bad_request"),
        ("POST", "/v1/emit", 400, "bad_request"),
        ("POST", "/v1/cluster", 405, "method_not_allowed"),
        ("GET", "/v1/drain", 405, "method_not_allowed"),
        ("POST", "/v1/drain", 409, "refused"),
        ("POST", "/v1/cluster/leader", 409, "refused"),
    ];
    for (method, path, status, code) in table {
        let (actual_status, body) = node.admin_request_json(method, path).await;
        assert_eq!((actual_status, &body["error"]["code"]), (status, &json!(code)), "{method} {path}: {body}");
        assert!(body["error"]["message"].as_str().is_some_and(|text| !text.is_empty()), "{method} {path}: {body}");
    }
    assert_eq!(node.try_admin_get("/readyz").await, Some((200, "ready".to_owned())), "no drain has begun");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_for_a_wrong_method_or_path_give_a_hint() {
    let node = SingleNodeFixture::start().await;
    for (method, path, hint) in [
        ("POST", "/v1/rooms/a%2Fb", "accepts GET or DELETE"),
        ("GET", "/v1/drain", "accepts POST"),
        ("GET", "/v1", "/openapi.json"),
    ] {
        let (_, body) = node.admin_request_json(method, path).await;
        assert!(body["error"]["message"].as_str().is_some_and(|text| text.contains(hint)), "{method} {path}: {body}");
    }
    assert_eq!(node.try_admin_get("/readyz").await, Some((200, "ready".to_owned())), "no drain has begun");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_probe_query_and_empty_namespace_are_not_errors() {
    let node = SingleNodeFixture::start().await;
    assert_eq!(node.try_admin_get("/readyz?unknown=1").await.expect("a response").0, 200, "a probe accepts any query");
    assert_eq!(node.try_admin_get("/v1/rooms?ns=/").await.expect("a response").0, 200, "nobody is there yet");
    node.stop().await;
}

/// Follows all pages of `path`, which ends in `?` or `&`. Returns the field `key` of each row in the array `list`.
async fn read_all_pages(node: &SingleNodeFixture, path: &str, list: &str, key: &str) -> Vec<String> {
    let mut seen = Vec::new();
    let mut after = String::new();
    loop {
        let page = node.admin_get_json(&format!("{path}limit=2{after}&consistency=linearizable")).await;
        let rows = page[list].as_array().expect("rows").clone();
        assert!(rows.len() <= 2);
        seen.extend(rows.into_iter().map(|row| row[key].as_str().expect("a name").to_owned()));
        let Some(next) = page["next"].as_str() else { return seen };
        after = format!("&after={next}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_lists_are_paged_without_gaps_and_are_consistent() {
    let node = SingleNodeFixture::start().await;
    let names: Vec<String> = (0..5).map(|i| format!("room-{i}")).collect();
    let rooms: Vec<&str> = names.iter().map(String::as_str).chain(["elsewhere"]).collect();
    let _ann = node.connect_client("ann", &rooms).await;
    let _ann_again = node.connect_client("ann", &[]).await;
    let _bo = node.connect_client("bo", &["room-0"]).await;

    assert_eq!(read_all_pages(&node, "/v1/rooms?prefix=room-&", "rooms", "room").await, names);
    assert_eq!(read_all_pages(&node, "/v1/users?", "users", "user").await, ["ann", "bo"]);
    let sids = read_all_pages(&node, "/v1/sids?", "sids", "sid").await;
    assert!(sids.is_sorted() && sids.len() == 3, "{sids:?}");
    assert_eq!(read_all_pages(&node, "/v1/sids?user=ann&", "sids", "sid").await.len(), 2);
    assert_eq!(read_all_pages(&node, "/v1/sids?node=node1&", "sids", "sid").await, sids);
    assert!(read_all_pages(&node, "/v1/sids?node=node2&", "sids", "sid").await.is_empty());
    assert_eq!(read_all_pages(&node, "/v1/rooms/room-0?", "users", "user").await, ["ann", "bo"]);

    let room = node.admin_get_json("/v1/rooms/room-0").await;
    assert_eq!(room["members"], json!(2));
    assert_eq!(room["sids"].as_array().map(Vec::len), Some(3), "both of ann's sessions, and bo's");
    let session = node.admin_get_json(&format!("/v1/sids/{}", sids[0])).await;
    assert_eq!((&session["attached"], &session["transport"]), (&json!(true), &json!("websocket")), "{session}");
    let user = node.admin_get_json("/v1/users/ann").await;
    assert_eq!((&user["online"], &user["namespaces"][0]["ns"]), (&json!(true), &json!("/")), "{user}");
    let counts = node.admin_get_json("/v1/namespaces").await["namespaces"][0].clone();
    assert_eq!(counts, json!({ "ns": "/", "rooms": 6, "users": 2, "sids": 3, "sockets": 3 }));
    let history = node.admin_get_json("/v1/rooms/room-0/messages?limit=1").await;
    assert_eq!(history["messages"][0]["user"], json!("bo"), "the newest message announces bo's join: {history}");
    assert_eq!(history["more"], json!(true), "{history}");
    let gaps = node.admin_get_json("/v1/gaps").await;
    assert_eq!((&gaps["resumed"], &gaps["fresh"]), (&json!(0), &json!(3)), "all three sessions are new: {gaps}");
    node.stop().await;
}

async fn emit(node: &SingleNodeFixture, body: Value) -> (u16, Value) {
    node.admin_post("/v1/emit", &body.to_string()).await
}

async fn emit_and_count_recipients(node: &SingleNodeFixture, body: Value) -> Value {
    let (_, mut response) = emit(node, body).await;
    response["sockets"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_emit_reaches_rooms_users_and_sids_once() {
    let node = SingleNodeFixture::start().await;
    let mut ann = node.connect_client("ann", &["here"]).await;
    let mut bo = node.connect_client("bo", &["here", "there"]).await;
    let bo_sid = node.admin_get_json("/v1/sids?user=bo").await["sids"][0]["sid"].clone();
    let recipient_count = async |body: Value| emit_and_count_recipients(&node, body).await;

    let everything = json!({
        "rooms": ["here", "there"], "users": ["ann", "bo"], "sids": [bo_sid],
        "event": "note", "args": [{ "n": 1.0 }, "text"],
    });
    assert_eq!(emit(&node, everything).await, (200, json!({ "ok": true, "sockets": 2, "unreachable": [] })));
    assert_eq!(recipient_count(json!({ "users": ["bo"], "event": "bell" })).await, json!(1));
    assert_eq!(
        recipient_count(json!({ "users": ["bo"], "event": "dot", "args": [1], "volatile": true })).await,
        json!(1)
    );
    assert_eq!(recipient_count(json!({ "rooms": ["nowhere"], "event": "x" })).await, json!(0));
    // A trailing `null` keeps clients from taking a final string, or the event's name, for a recovery offset.
    wait_for_packet(&mut ann, r#"42["note",{"n":1.0},"text",null]"#).await;
    wait_for_packet(&mut bo, r#"42["note",{"n":1.0},"text",null]"#).await;
    let next = loop {
        let packet = bo.next().await.expect("open").expect("a packet").into_text().expect("text");
        if !packet.starts_with(r#"42["moim:offset""#) {
            break packet;
        }
    };
    assert_eq!(next.as_str(), r#"42["bell",null]"#, "`note` came once, although several selectors match bo");
    wait_for_packet(&mut bo, r#"42["dot",1]"#).await;

    let mut without_recovery = node.connect_with_auth(json!({ "user": "plain", "csr": false }), &[]).await;
    assert_eq!(recipient_count(json!({ "all": true, "event": "say", "args": ["text"] })).await, json!(3));
    wait_for_packet(&mut ann, r#"42["say","text",null]"#).await;
    wait_for_packet(&mut without_recovery, r#"42["say","text"]"#).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_admin_emit_is_refused() {
    let node = SingleNodeFixture::start().await;
    let refused = [
        json!({ "event": "x" }),
        json!({ "all": true, "event": "" }),
        json!({ "rooms": ["here"] }),
        json!({ "all": true, "rooms": ["here"], "event": "x" }),
        json!({ "rooms": ["here"], "event": "message" }),
        json!({ "rooms": vec!["here"; 1001], "event": "x" }),
        json!({ "rooms": ["here"], "event": "x", "arguments": [] }),
        json!({ "rooms": [""], "event": "x" }),
        json!({ "users": ["a\nb"], "event": "x" }),
        json!({ "users": [1.5], "event": "x" }),
        json!(["/", ["here"], [], [], false, "x", [], false]),
    ];
    for body in refused {
        let (status, response) = emit(&node, body.clone()).await;
        assert_eq!((status, &response["error"]["code"]), (400, &json!("bad_request")), "{body}");
    }

    let (status, response) = emit(&node, json!({ "ns": "/nothing", "rooms": ["here"], "event": "x" })).await;
    assert_eq!((status, &response["error"]["code"]), (404, &json!("not_found")), "nobody can be there");
    node.stop().await;
}

/// Database ids are often numbers, so operators may send them unquoted, as clients can.
#[tokio::test(flavor = "multi_thread")]
async fn rooms_and_users_may_be_given_as_numbers() {
    let node = SingleNodeFixture::start().await;
    let _bo = node.connect_client("bo", &["here"]).await;
    let (status, joined) = node.admin_post("/v1/users/bo/join", r#"{ "room": 42 }"#).await;
    assert_eq!((status, &joined["room"]), (200, &json!("42")));
    assert_eq!(emit_and_count_recipients(&node, json!({ "rooms": [42], "users": [7], "event": "x" })).await, json!(1));
    assert_eq!(node.admin_post("/v1/rooms/42/messages", r#"{ "text": "x", "user": 7 }"#).await.0, 200);
    let history = node.admin_get_json("/v1/rooms/42/messages").await;
    assert_eq!(history["messages"][1]["user"], json!("7"), "the message after the one for bo's join");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_emit_accepts_a_body_up_to_the_limit() {
    const BODY_BYTES_MAX: usize = 1 << 20;
    let node = SingleNodeFixture::start().await;
    let _members = [node.connect_client("ann", &["here"]).await, node.connect_client("bo", &["here"]).await];
    let with_text = |text: &str| json!({ "rooms": ["here"], "event": "x", "args": [text] });
    let body_of_size = |bytes: usize| with_text(&"x".repeat(bytes - with_text("").to_string().len()));
    assert_eq!(emit(&node, body_of_size(BODY_BYTES_MAX + 1)).await.0, 413);
    assert_eq!(emit(&node, body_of_size(BODY_BYTES_MAX)).await.0, 413, "the stored recipients count too");
    assert_eq!(emit_and_count_recipients(&node, body_of_size(BODY_BYTES_MAX - 1024)).await, json!(2));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_is_cut_off_and_counted() {
    let node = SingleNodeFixture::start().await;
    let slow_consumer_count = async || {
        let (_, text) = node.try_admin_get("/metrics").await.expect("a response");
        let line = text.lines().find_map(|line| line.strip_prefix("moim_slow_consumers_disconnected_total "));
        line.expect("it is there").to_owned()
    };
    let _silent = node.connect_client("ann", &[]).await;
    assert_eq!(slow_consumer_count().await, "0");
    let large = json!({ "users": ["ann"], "event": "x", "args": ["x".repeat(1_000_000)] }).to_string();
    // The kernel's buffers hold a few events and the queue holds one. After that, the client is disconnected.
    for _ in 0..64 {
        let (_, response) = node.admin_post("/v1/emit", &large).await;
        if response["sockets"] == json!(0) || slow_consumer_count().await == "1" {
            break;
        }
    }
    assert_eq!(slow_consumer_count().await, "1");
    let small = json!({ "users": ["ann"], "event": "x" }).to_string();
    node.admin_post("/v1/emit", &small).await;
    assert_eq!(slow_consumer_count().await, "1", "each is counted once");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_request_does_not_block_shutdown() {
    let node = SingleNodeFixture::start().await;
    let mut partial_head = TcpStream::connect(node.admin).await.expect("a connection");
    partial_head.write_all(b"GET /v1/cluster HTTP/1.1\r\nHost: local").await.expect("sent");
    // The timeout for a body is far longer than a shutdown may take.
    let mut bodiless = TcpStream::connect(node.admin).await.expect("a connection");
    let head = "POST /v1/emit HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
    bodiless.write_all(head.as_bytes()).await.expect("sent");
    let mut status = [0; "HTTP/1.1 100".len()];
    bodiless.read_exact(&mut status).await.expect("a response");
    assert_eq!(&status, b"HTTP/1.1 100", "the node now waits for the body");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn page_of_a_room_has_its_own_sessions_and_no_count_of_all() {
    let node = SingleNodeFixture::start().await;
    let _members = [node.connect_client("ada", &["lobby"]).await, node.connect_client("bob", &["lobby"]).await];
    let (_, page) = node.try_admin_get("/v1/rooms/lobby?limit=1").await.expect("a response");
    assert_eq!([r#""sids":"#, r#""sid":"#].map(|key| page.matches(key).count()), [1, 1], "{page}");
    node.stop().await;
}
