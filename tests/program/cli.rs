//! Tests the `moim` binary as an operator uses it: exit codes, and errors that say what to do next.
//!
//! Exit code 1 is a failure that may be transient, 2 an invalid flag or setting, and 3 a refusal of something unsafe.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::TcpListener,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::{Child, Output, Stdio},
};

use axum::{Json, Router, http::Uri, routing::get};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{
    binary::{becomes_true_within, moim_command, run_for_exit_code_and_stderr},
    ports,
    signals::{Signal, send_signal},
};

#[test]
fn a_wrong_flag_exits_2_and_names_the_right_one() {
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["serve", "--drain-windw", "3s"]));
    assert_eq!(code, Some(2));
    assert!(error.contains("--drain-window"), "{error}");

    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["serve", "--auth", "open", "--drain-window", "3"]));
    assert_eq!(code, Some(2));
    assert!(error.contains("--drain-window") && error.contains("500ms, 120s"), "{error}");
}

#[test]
fn serve_requires_auth_settings() {
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["serve"]));
    assert_eq!(code, Some(2));
    assert!(error.contains("--auth open"), "{error}");
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["serve", "--auth", "jwt"]));
    assert_eq!(code, Some(2));
    assert!(error.contains("--jwt-keys") && error.contains("moim token secret"), "{error}");
}

#[test]
fn invalid_config_file_is_refused_with_line_and_column() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("moim.toml");
    std::fs::write(&file, "auth = \"open\"\n[drain]\nwindw = \"3s\"\n").expect("written");
    for command in [&["serve"][..], &["config", "check"]] {
        let mut command = moim_command(command);
        command.arg("--config").arg(&file);
        let (code, error) = run_for_exit_code_and_stderr(command);
        assert_eq!(code, Some(2));
        assert!(
            error.contains("moim.toml:3:1: unknown setting \"drain.windw\"; did you mean \"drain.window\""),
            "{error}"
        );
    }
}

#[test]
fn missing_config_file_is_a_transient_failure() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut missing = moim_command(&["serve"]);
    missing.env("MOIM_CONFIG", directory.path().join("none.toml"));
    let (code, error) = run_for_exit_code_and_stderr(missing);
    assert!(code == Some(1) && error.contains("none.toml"), "its disk may not be mounted yet: {error}");
}

/// People run `config check` before a restart, so it must catch everything that would keep `serve` from starting.
#[test]
fn config_check_refuses_what_serve_refuses() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let empty = file("empty", "");
    let word = file("word", "word");
    let cases: [&[&str]; 11] = [
        &[],
        &["--auth", "jwt"],
        &["--auth", "jwt", "--rights-rooms=", "--jwt-keys", &empty],
        &["--auth", "jwt", "--rights-rooms=", "--jwt-keys", "nowhere"],
        &["--auth", "jwt", "--jwt-keys", &word],
        &["--auth", "open", "--cluster-secret-file", "nowhere"],
        &["--auth", "open", "--cluster-secret-file", &empty],
        &["--auth", "open", "--tls-cert", &word, "--tls-key", &word],
        &["--auth", "open", "--admin-tokens-file", &word],
        &["--auth", "open", "--namespaces", "/t/{a},/t/{b}"],
        &["--auth", "open", "--log-filter", "moim=loud"],
    ];
    for case in cases {
        let run = |subcommand: &[&str]| {
            let mut command = moim_command(&[subcommand, case].concat());
            command.args(["--data"]).arg(directory.path().join("data"));
            run_for_exit_code_and_stderr(command)
        };
        let (check_code, check_error) = run(&["config", "check"]);
        let (serve_code, serve_error) = run(&["serve"]);
        assert_eq!(check_code, Some(2), "{case:?}: {check_error}");
        // `serve` treats a missing file as transient, so that a supervisor retries.
        let expected_code = if case.contains(&"nowhere") { 1 } else { 2 };
        assert_eq!(serve_code, Some(expected_code), "{case:?}: {serve_error}");
        assert_eq!(check_error, serve_error, "{case:?}");
    }
    assert_eq!(
        run_for_exit_code_and_stderr(moim_command(&["config", "check", "--auth", "open"])),
        (Some(0), String::new())
    );
}

#[test]
fn non_utf8_config_is_reported_and_an_empty_path_is_ignored() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("moim.toml");
    let show_config = |name: &Path| {
        let mut command = moim_command(&["config", "show"]);
        command.env("MOIM_CONFIG", name);
        run_for_exit_code_and_stderr(command)
    };
    std::fs::write(&file, b"auth = \"open\"\nname = \"\xe9\"").expect("written");
    let (_, error) = show_config(&file);
    assert!(error.contains("line 2 has a character that is not UTF-8"), "{error}");
    assert_eq!(show_config(Path::new("")), (Some(0), String::new()));
}

#[test]
fn invalid_environment_variable_is_refused() {
    let mut command = moim_command(&["serve", "--auth", "open"]);
    command.env("MOIM_DRAIN_WINDW", "3s");
    let (code, error) = run_for_exit_code_and_stderr(command);
    assert_eq!(code, Some(2));
    assert!(error.contains("MOIM_DRAIN_WINDOW"), "{error}");
}

#[test]
fn a_flag_wins_over_the_environment_and_that_over_the_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("moim.toml");
    std::fs::write(&file, "[drain]\nwindow = \"2s\"\ndelay = \"2s\"\ndeadline = \"20s\"\n").expect("written");
    let mut command = moim_command(&["config", "show", "--drain-window", "4s"]);
    command.env("MOIM_CONFIG", &file).env("MOIM_DRAIN_WINDOW", "3s").env("MOIM_DRAIN_DELAY", "3s");
    let text = String::from_utf8(command.output().expect("the binary runs").stdout).expect("text");
    let line = |key: &str| text.lines().find(|line| line.starts_with(key)).unwrap_or_default().split_whitespace();
    assert_eq!(line("drain.window").collect::<Vec<_>>(), ["drain.window", "4s", "--drain-window"]);
    assert_eq!(line("drain.delay").collect::<Vec<_>>(), ["drain.delay", "3s", "environment", "MOIM_DRAIN_DELAY"]);
    let location = format!("{}:4:12", file.display());
    assert_eq!(line("drain.deadline").collect::<Vec<_>>(), ["drain.deadline", "20s", &location]);
    assert_eq!(line("session.ttl").collect::<Vec<_>>(), ["session.ttl", "2m", "default"]);
}

#[test]
fn unreachable_node_exits_1_and_suggests_the_admin_flag() {
    let free = ports::reserve_address();
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["status", "--admin", &free.to_string()]));
    assert_eq!(code, Some(1));
    assert!(error.contains("--admin HOST:PORT"), "{error}");
}

#[test]
fn an_address_without_a_port_is_wrong_usage() {
    for wrong in ["localhost", ":3100", "", "https://127.0.0.1", ","] {
        let (code, error) = run_for_exit_code_and_stderr(moim_command(&["status", "--admin", wrong]));
        assert!(code == Some(2) && error.contains("HOST:PORT, such as 127.0.0.1:3100"), "{wrong}: {code:?} {error}");
    }
}

#[test]
fn invalid_name_or_count_is_refused_before_any_request() {
    let cases: [&[&str]; 8] = [
        &["node", "add", ""],
        &["node", "add", "my node"],
        &["node", "remove", ""],
        &["drain", ""],
        &["upgrade", ""],
        &["token", "admin", "--role", "read", "--name", ""],
        &["bench", "connect", "--sockets", "0"],
        &["bench", "fanout", "--text", "18446744073709551615"],
    ];
    for case in cases {
        let (code, error) = run_for_exit_code_and_stderr(moim_command(case));
        assert!(code == Some(2) && error.contains("invalid value"), "{case:?}: {code:?} {error}");
    }
}

#[test]
fn full_stdout_fails_the_command_but_a_closed_pipe_does_not() {
    for command in [&["token", "secret"][..], &["config", "init"], &["completions", "bash"]] {
        let mut full = moim_command(command);
        full.stdout(File::create("/dev/full").expect("Linux has it"));
        let (code, error) = run_for_exit_code_and_stderr(full);
        assert!(code == Some(1) && error.contains("standard output cannot be written"), "{command:?}: {error}");

        let mut unread = moim_command(command);
        let (_, closed_pipe) = std::io::pipe().expect("a pipe");
        unread.stdout(closed_pipe);
        assert_eq!(
            run_for_exit_code_and_stderr(unread),
            (Some(0), String::new()),
            "{command:?}: nobody wants to read it"
        );
    }
}

#[test]
fn token_ttl_out_of_range_is_refused() {
    for ttl in ["0s", "300ms", "40000000d"] {
        let (code, error) = run_for_exit_code_and_stderr(moim_command(&[
            "token", "create", "--key", "none", "--user", "ada", "--ttl", ttl,
        ]));
        assert!(
            code == Some(2) && error.contains("the token lifetime must be between 1s and 36500d"),
            "{ttl}: {error}"
        );
    }
}

#[test]
fn change_command_prints_the_admin_address_unless_given_by_flag() {
    let free = ports::reserve_address().to_string();
    let mut by_variable = moim_command(&["node", "promote", "a"]);
    by_variable.env("MOIM_ADMIN", &free);
    let (code, error) = run_for_exit_code_and_stderr(by_variable);
    assert!(code == Some(1) && error.starts_with(&format!("moim: asking {free}\n")), "{error}");
    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["node", "promote", "a", "--admin", &free]));
    assert!(code == Some(1) && !error.contains("moim: asking"), "{error}");
}

/// A backup in the first format, which every later version can restore.
pub const GOLDEN_BACKUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/raft/tests/golden/backup-1");

fn paths_below(root: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(root).expect("a directory") {
        let path = entry.expect("a file").path();
        if path.is_dir() {
            paths.extend(paths_below(&path));
        }
        paths.push(path);
    }
    paths
}

fn restore_golden_backup(data: &Path) -> (Option<i32>, String) {
    let mut command = moim_command(&["restore", GOLDEN_BACKUP, "--data"]);
    command.arg(data);
    run_for_exit_code_and_stderr(command)
}

fn restore_below_non_root_directory(parent: &Path) -> PathBuf {
    let is_root = owner_of(parent) == 0;
    if is_root {
        let nobody = Some(65_534);
        chown(parent, nobody, nobody).expect("root may");
    }
    let data = parent.join("node");
    let (code, error) = restore_golden_backup(&data);
    assert_eq!(code, Some(0), "{error}");
    data
}

fn owner_of(path: &Path) -> u32 {
    path.symlink_metadata().expect("it is there").uid()
}

/// Root runs the restore, but the node runs as another user.
#[test]
fn a_restored_directory_belongs_to_the_owner_of_the_directory_above() {
    let parent = tempfile::tempdir().expect("a directory");
    restore_below_non_root_directory(parent.path());
    let paths = paths_below(parent.path());
    for path in &paths {
        assert_eq!(owner_of(path), owner_of(parent.path()), "{}", path.display());
    }
    assert!(paths.len() > 5, "{paths:?}");
}

#[test]
fn a_restored_directory_is_neither_restored_again_nor_recovered() {
    let parent = tempfile::tempdir().expect("a directory");
    let data = restore_below_non_root_directory(parent.path());
    let (code, error) = restore_golden_backup(&data);
    assert!(code == Some(3) && error.contains("is not empty") && error.contains("Nothing was written"), "{error}");

    // Recovering the restored node must not create another cluster, because the other nodes would not belong to it.
    let mut recover = moim_command(&["node", "recover", "--force", "--data"]);
    let Output { status, stdout, .. } = recover.arg(&data).output().expect("the binary runs");
    let output = String::from_utf8_lossy(&stdout);
    assert!(status.success() && output.contains("needs no recovery. Nothing was changed"), "{output}");
}

#[test]
fn a_backup_does_not_replace_another_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let letter = directory.path().join("letter");
    std::fs::write(&letter, "dear").expect("written");
    let mut command = moim_command(&["backup", "--admin", &ports::reserve_address().to_string()]);
    command.arg(&letter);
    let (code, error) = run_for_exit_code_and_stderr(command);
    assert!(code == Some(2) && error.contains("exists and is not a backup"), "{code:?} {error}");
    assert_eq!(std::fs::read_to_string(&letter).expect("it is there"), "dear");
}

/// On three machines, all admin ports may be on loopback, so a reported address does not identify a node. The node that
/// receives the request has to forward it.
#[tokio::test(flavor = "multi_thread")]
async fn drain_and_undrain_name_the_target_node_in_the_path() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let nodes = ["a", "b", "c"].map(|name| json!({ "name": name, "admin": address }));
    let (sender, mut posted) = mpsc::unbounded_channel();
    let post = async move |uri: Uri| sender.send(uri.to_string()).map(|()| Json(json!({}))).map_err(|e| e.to_string());
    let routes = Router::new().route("/v1/cluster", get(Json(json!({ "nodes": nodes })))).fallback(post);
    let _server = AbortOnDropHandle::new(tokio::spawn(async move { axum::serve(listener, routes).await }));
    for action in ["drain", "undrain"] {
        let command = moim_command(&[action, "b", "--admin", &address]);
        let (code, error) =
            tokio::task::spawn_blocking(|| run_for_exit_code_and_stderr(command)).await.expect("no panic");
        assert_eq!(code, Some(0), "{error}");
        assert_eq!(posted.recv().await, Some(format!("/v1/nodes/b/{action}")));
    }
}

#[test]
fn rolling_restart_requires_a_method_and_shows_examples() {
    // Pass an address, or the command could restart another test's `moim dev`.
    let nobody = ports::reserve_address().to_string();
    let run = |flags: &[&str]| {
        run_for_exit_code_and_stderr(moim_command(&[&["rolling-restart", "--admin", &nobody], flags].concat()))
    };
    let (code, error) = run(&[]);
    assert_eq!(code, Some(2));
    assert!(error.contains("\"moim dev\" needs neither"), "{error}");
    assert!(error.lines().all(|line| line.len() <= 80), "wider than a terminal: {error}");
    let (code, error) = run(&["--restart", " "]);
    assert!(code == Some(2) && error.contains("--restart 'ssh {name}"), "{error}");
    let (code, error) = run(&["--restart", "systemctl restart moim"]);
    assert!(code == Some(1) && error.contains("--restart has no {name}"), "{error}");
}

struct DevClusterFixture {
    process: Child,
    port: u16,
    directory: PathBuf,
}

/// Returns a base port that leaves all the ports of `moim dev` free. Node n uses the offsets n, 100 + n and 200 + n.
fn find_free_base_port() -> u16 {
    ports::reserve_port_group(&[1, 2, 3, 101, 102, 103, 201, 202, 203])
}

impl DevClusterFixture {
    fn start(port: u16) -> Self {
        let mut command = moim_command(&["dev", "--port", &port.to_string()]);
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let output = BufReader::new(process.stdout.take().expect("piped"));
        let mut lines = output.lines().map_while(Result::ok);
        let hint =
            lines.find(|line| line.contains("kill -9 $(cat ")).expect("dev becomes ready and prints its instructions");
        // Keep reading, or the process would fail when it prints.
        std::thread::spawn(move || lines.count());
        let file = hint.split("$(cat ").nth(1).and_then(|rest| rest.strip_suffix(')')).expect("a pid file");
        Self { process, port, directory: Path::new(file).parent().expect("in a directory").to_path_buf() }
    }

    fn node_pids(&self) -> Vec<String> {
        let read = |n| std::fs::read_to_string(self.directory.join(format!("node{n}.pid"))).expect("a pid file");
        (1..=3).map(|n| read(n).trim().to_string()).collect()
    }

    /// Node 0 is the balancer on the base port.
    fn is_node_ready(&self, node: u16) -> bool {
        use std::io::{Read, Write};
        let Ok(mut stream) = std::net::TcpStream::connect(("127.0.0.1", self.port + node)) else { return false };
        let _ = stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response);
        response.starts_with("HTTP/1.1 200")
    }
}

impl Drop for DevClusterFixture {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn has_process_exited(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let is_gone = after_name.is_empty();
    let is_zombie = after_name.trim_start().starts_with('Z');
    is_gone || is_zombie
}

#[test]
fn dev_restarts_ended_nodes_and_cleans_up_at_exit() {
    let mut dev = DevClusterFixture::start(find_free_base_port());
    let before = dev.node_pids();
    send_signal(before[1].parse().expect("a pid"), Signal::KILL);
    send_signal(before[2].parse().expect("a pid"), Signal::TERM);
    assert!(
        becomes_true_within(20, || {
            let now = dev.node_pids();
            now[1] != before[1] && now[2] != before[2] && (0..=3).all(|node| dev.is_node_ready(node))
        }),
        "the two nodes that were signalled come back"
    );

    let after = dev.node_pids();
    assert_eq!(after[0], before[0], "the other node was not restarted");
    send_signal(dev.process.id(), Signal::TERM);
    let mut status = None;
    assert!(becomes_true_within(15, || {
        status = dev.process.try_wait().expect("a child");
        status.is_some()
    }));
    assert_eq!(status.and_then(|status| status.code()), Some(0));
    assert!(after.iter().all(|pid| has_process_exited(pid)));
    assert!(!dev.directory.exists(), "its data is gone");
}

#[test]
fn dev_nodes_exit_when_dev_gets_sigkill() {
    let mut dev = DevClusterFixture::start(find_free_base_port());
    let nodes = dev.node_pids();
    dev.process.kill().expect("it runs");
    assert!(becomes_true_within(15, || nodes.iter().all(|pid| has_process_exited(pid))), "no node outlives its parent");
}

#[test]
fn dev_names_a_port_in_use_before_it_starts_anything() {
    let port = find_free_base_port();
    // Take the last port. If nodes were started one by one, some would already be running when that is noticed.
    let _taken = TcpListener::bind(("127.0.0.1", port + 203)).expect("a free port");
    let mut command = moim_command(&["dev", "--port", &port.to_string()]);
    let Output { status, stdout, stderr } = command.output().expect("the binary runs");
    assert_eq!(status.code(), Some(1));
    let error = String::from_utf8_lossy(&stderr);
    assert!(error.contains(&format!("port {} is in use", port + 203)) && error.contains("--port"), "{error}");
    assert!(stdout.is_empty());
}

#[test]
fn dev_warns_of_ports_that_browsers_refuse() {
    // Browsers refuse port 6000. The second base port reaches it at offset 102.
    for (port, refused) in [(6000, 6000), (5898, 6000)] {
        // Make sure that a port is in use, so that no node starts.
        let _taken = TcpListener::bind(("127.0.0.1", port + 203));
        let Output { status, stdout, .. } =
            moim_command(&["dev", "--port", &port.to_string()]).output().expect("the binary runs");
        let text = String::from_utf8_lossy(&stdout);
        assert!(status.code() == Some(1) && text.contains(&format!("Browsers refuse port {refused}")), "{text}");
    }
}
