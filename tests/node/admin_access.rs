//! Tests access to an admin port with tokens: every route, with every method and every kind of caller.

use std::{fs, path::Path, time::Duration};

use moim::admin::{ROUTES, Role};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    harness::{
        TEST_WAIT_TIMEOUT,
        binary::{moim_command, run_for_exit_code_and_stderr},
    },
    single_node_fixture::SingleNodeFixture,
};

const HTTP_METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
const UNKNOWN_PATH: &str = "/v1/nothing";

/// Runs `moim token admin`, and returns the token and its line for the tokens file.
fn create_admin_token(role: &str, name: &str) -> (String, String) {
    let output = moim_command(&["token", "admin", "--role", role, "--name", name]).output().expect("the binary runs");
    let text = String::from_utf8(output.stdout).expect("text");
    let [token, line] = text.lines().collect::<Vec<_>>()[..] else { panic!("two lines: {text}") };
    (token.to_owned(), line.to_owned())
}

async fn start_node_with_admin_tokens(file: &Path) -> SingleNodeFixture {
    SingleNodeFixture::with_config(|config| config.admin_tokens_file = Some(file.to_owned())).await
}

/// Sends a request with a `Host` that another machine would use, and returns the status.
async fn remote_admin_request_status(node: &SingleNodeFixture, method: &str, path: &str, token: Option<&str>) -> u16 {
    let bearer = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
    let headers = format!("Host: node1.example:3100\r\n{bearer}");
    node.admin_request(method, path, &headers).await.unwrap_or_else(|| panic!("{method} {path}: no response")).0
}

/// Returns true if a role may use a route. The rules are deliberately duplicated here, to test the router's table.
fn role_may_use_route(role: Role, method: &str, path: &str) -> bool {
    let is_status = ["/metrics", "/openapi.json", "/v1/gaps", "/v1/namespaces", "/v1/compact", "/v1/state/hash"]
        .contains(&path)
        || path.starts_with("/v1/cluster")
        || path.starts_with("/v1/nodes");
    let is_chat = ["/v1/rooms", "/v1/users", "/v1/profiles", "/v1/sids", "/v1/direct", "/v1/emit", "/v1/import"]
        .iter()
        .any(|prefix| path.starts_with(prefix));
    // For the roles that use this flag, an unknown route responds with 404 or 405, not 403.
    let is_unknown = !route_exists(method, path);
    match role {
        Role::Monitor => method == "GET" && (is_status || is_unknown),
        Role::Backend => role_may_use_route(Role::Read, method, path) || is_chat || is_unknown,
        Role::Metrics => (method, path) == ("GET", "/metrics"),
        Role::Read => method == "GET" && !["/v1/backup", "/v1/workers/link"].contains(&path),
        Role::Operate => true,
        Role::Worker => (method, path) == ("GET", "/v1/workers/link"),
    }
}

fn route_exists(method: &str, path: &str) -> bool {
    ROUTES.iter().any(|route| route.path == path && route.method == method)
}

fn sample_url_path(path: &str) -> String {
    // By default, this route responds with an endless stream.
    if path == "/v1/events" {
        return format!("{path}?follow=false");
    }
    let url_path = path.replace("{name}", "nobody").replace("{room}", "nobody").replace("{sid}", "nobody");
    let url_path = url_path.replace("{user}", "nobody").replace("{id}", "00000000001");
    assert!(!url_path.contains('{'), "{path}: add a value for its parameter");
    url_path
}

struct RoleToken {
    role: Role,
    token: String,
    line: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_is_for_the_roles_that_may_use_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("operators");
    let tokens = Role::ALL.map(|role| {
        let (token, line) = create_admin_token(role.as_str(), "ada");
        RoleToken { role, token, line }
    });
    fs::write(&file, tokens.each_ref().map(|entry| format!("{}\n", entry.line)).concat()).expect("written");
    let node = start_node_with_admin_tokens(&file).await;

    let token_of = |role: Role| tokens.iter().find(|entry| entry.role == role).expect("every role has a token");
    let hash_of_valid_token = token_of(Role::Read).line.rsplit(' ').next().expect("a hash");
    let invalid_tokens = [None, Some("0".repeat(64)), Some(hash_of_valid_token.to_owned()), Some(String::new())];
    let mut paths: Vec<&str> = ROUTES.iter().map(|route| route.path).chain([UNKNOWN_PATH]).collect();
    paths.dedup();
    for path in paths {
        for method in HTTP_METHODS {
            assert_invalid_tokens_get_no_access(&node, method, path, &invalid_tokens).await;
            assert_access_follows_roles(&node, method, path, &tokens).await;
        }
    }

    let metrics_token = &token_of(Role::Metrics).token;
    let monitor_token = &token_of(Role::Monitor).token;
    assert_each_cause_of_refusal_was_counted(&node, metrics_token).await;

    let verbose = async |token| remote_admin_request_status(&node, "GET", "/readyz?verbose", token).await;
    assert_eq!(verbose(None).await, 401, "a verbose probe is not public");
    assert_eq!(verbose(Some(metrics_token)).await, 403);
    assert_eq!(verbose(Some(monitor_token)).await, 200);

    let (_, error) = node.admin_request("GET", "/v1/cluster", "Host: a\r\n").await.expect("a response");
    let error: Value = serde_json::from_str(&error).expect("JSON");
    assert_eq!(error["error"]["code"], json!("unauthorized"));
    node.stop().await;
}

fn is_public(method: &str, path: &str) -> bool {
    method == "GET" && ["/", "/livez", "/readyz"].contains(&path)
}

async fn assert_invalid_tokens_get_no_access(
    node: &SingleNodeFixture,
    method: &str,
    path: &str,
    tokens: &[Option<String>],
) {
    let expected = if is_public(method, path) { 200 } else { 401 };
    for token in tokens {
        let status = remote_admin_request_status(node, method, &sample_url_path(path), token.as_deref()).await;
        assert_eq!(status, expected, "{method} {path} with the token {token:?}");
    }
}

async fn assert_access_follows_roles(node: &SingleNodeFixture, method: &str, path: &str, tokens: &[RoleToken]) {
    for RoleToken { role, token, .. } in tokens {
        let status = remote_admin_request_status(node, method, &sample_url_path(path), Some(token)).await;
        let is_forbidden = !is_public(method, path) && !role_may_use_route(*role, method, path);
        assert_eq!(status == 403, is_forbidden, "{method} {path} for {role}: {status}");
        assert_ne!(status, 401, "{method} {path} for {role}");
        if *role == Role::Operate && path != UNKNOWN_PATH {
            let is_unsupported_method = !route_exists(method, path);
            assert_eq!(status == 405, is_unsupported_method, "{method} {path}: {status}");
        }
    }
}

async fn assert_each_cause_of_refusal_was_counted(node: &SingleNodeFixture, metrics_token: &str) {
    let headers = format!("Host: a\r\nAuthorization: Bearer {metrics_token}\r\n");
    let (_, scraped) = node.admin_request("GET", "/metrics", &headers).await.expect("a response");
    for cause in ["no_token", "unknown_token", "role"] {
        let name = format!("moim_admin_refused_total{{cause=\"{cause}\"}} ");
        let count = scraped.lines().find_map(|line| line.strip_prefix(&name)).expect("it exists");
        assert_ne!(count, "0", "{cause}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_file_is_reloaded() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("operators");
    let (old, old_line) = create_admin_token("read", "old");
    let (new, new_line) = create_admin_token("read", "new");
    fs::write(&file, &old_line).expect("written");
    let node = start_node_with_admin_tokens(&file).await;
    let read = async |token: &str| remote_admin_request_status(&node, "GET", "/v1/cluster", Some(token)).await;
    assert_eq!((read(&old).await, read(&new).await), (200, 401));

    let wait_for_new_token_status = async |expected| {
        let deadline = Instant::now() + TEST_WAIT_TIMEOUT;
        while read(&new).await != expected {
            assert!(Instant::now() < deadline, "the file is not reloaded");
            sleep(Duration::from_millis(50)).await;
        }
    };
    fs::write(&file, format!("{old_line}\n{new_line}\n")).expect("written");
    wait_for_new_token_status(200).await;
    assert_eq!(read(&old).await, 200, "both are valid during a rotation");

    let mut stream = TcpStream::connect(node.admin).await.expect("a connection");
    let request =
        format!("GET /v1/events HTTP/1.1\r\nhost: a\r\nconnection: close\r\nauthorization: Bearer {new}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("written");
    fs::write(&file, &old_line).expect("written");
    wait_for_new_token_status(401).await;
    let ended = timeout(TEST_WAIT_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    assert!(ended.is_ok(), "a streaming response ends when its token is removed");
    assert_eq!(read(&old).await, 200);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_take_a_token_from_a_file_or_the_environment() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("operators");
    let token_file = directory.path().join("ada.token");
    let (token, line) = create_admin_token("operate", "ada");
    let (reader, reader_line) = create_admin_token("read", "eve");
    fs::write(&file, format!("{line}\n{reader_line}")).expect("written");
    // The file contains both the token and its line, as the command prints them.
    fs::write(&token_file, format!("{token}\n{line}\n")).expect("written");
    let node = start_node_with_admin_tokens(&file).await;
    let admin = node.admin.to_string();
    let token_file = token_file.display().to_string();
    let run = async |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = moim_command(args);
        command.envs(variables.iter().copied());
        tokio::task::spawn_blocking(|| run_for_exit_code_and_stderr(command)).await.expect("no panic")
    };

    let (code, error) = run(&["status", "--admin", &admin], &[]).await;
    assert!(code == Some(1) && error.contains("--admin-token-file"), "{error}");

    // Simulate a node that is down by closing every connection. The command then tries the next address.
    let down = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let down_address = down.local_addr().expect("bound").to_string();
    let _down = AbortOnDropHandle::new(tokio::spawn(async move { while down.accept().await.is_ok() {} }));
    let both = format!("{down_address},{admin}");
    for flag in ["--admin-token-file", "--token-file"] {
        assert_eq!(run(&["status", "--admin", &both, flag, &token_file], &[]).await, (Some(0), String::new()));
    }

    for (name, value) in [("MOIM_ADMIN_TOKEN_FILE", &token_file), ("MOIM_TOKEN", &token)] {
        let variables = [("MOIM_NODES", &*admin), ("MOIM_ADMIN", &*down_address), (name, value)];
        let result = run(&["node", "list"], &variables).await;
        assert_eq!(result, (Some(0), String::new()), "{name} is read, and MOIM_NODES overrides MOIM_ADMIN");
    }
    assert_eq!(run(&["status"], &[("MOIM_ADMIN", &admin), ("MOIM_TOKEN", &token)]).await.0, Some(0));
    assert_eq!(run(&["undrain", "node1", "--admin", &admin, "--token-file", &token_file], &[]).await.0, Some(0));

    let (code, error) = run(&["undrain", "node1", "--admin", &admin], &[("MOIM_TOKEN", &reader)]).await;
    assert!(code == Some(1) && error.contains("the operate role"), "{error}");
    let (code, error) = run(&["status", "--token-file", "/nowhere"], &[]).await;
    assert!(code == Some(2) && error.contains("/nowhere"), "{error}");
    node.stop().await;
}

#[test]
fn invalid_token_file_fails_the_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("operators");
    let secret = "5ec4e7".repeat(10);
    fs::write(&file, format!("ada operate {secret}")).expect("written");
    let data = directory.path().join("data").display().to_string();
    let file = file.display().to_string();
    let local = ["--client", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0"];
    let args = [&["serve", "--auth", "open", "--data", &data, "--admin-tokens-file", &file][..], &local].concat();
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&args));
    assert_eq!(code, Some(2), "{error}");
    assert!(error.contains("line 1") && error.contains("sha256:") && !error.contains(&secret), "{error}");
}
