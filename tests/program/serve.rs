//! Tests `moim serve` as an operator sees it: why it refuses to start, and what it logs.

use std::{
    fs::{File, Permissions},
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::{
        fs::{MetadataExt, PermissionsExt, chown},
        net::UnixDatagram,
        process::CommandExt,
    },
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
};

use crate::{
    cli::GOLDEN_BACKUP,
    harness::{
        TEST_WAIT_TIMEOUT,
        binary::{becomes_true_within, moim_command, run_for_exit_code_and_stderr},
        ports,
        signals::{Signal, send_signal},
    },
};

/// Exit code 1 tells a supervisor to keep restarting the node until the error goes away.
#[test]
fn serve_exits_1_on_transient_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = listener.local_addr().expect("bound").to_string();
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("node");
    std::fs::create_dir(&data).expect("made");
    let lock = File::create(data.join("lock")).expect("made");
    lock.lock().expect("nobody else has it");
    let cases: [(&[&str], &str); 5] = [
        (&["--client", &taken], &taken),
        (&["--client", "203.0.113.5:3000"], "does not have that address"),
        (&["--cluster-secret-file", "nowhere"], "nowhere"),
        (&["--config", "nowhere.toml"], "nowhere.toml"),
        (&[], "another process is using the data directory"),
    ];
    for (args, why) in cases {
        let mut command =
            moim_command(&["serve", "--auth", "open", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--data"]);
        command.arg(&data).args(args);
        if !args.contains(&"--client") {
            command.args(["--client", "127.0.0.1:0"]);
        }
        let (code, error) = run_for_exit_code_and_stderr(command);
        assert!(code == Some(1) && error.contains(why), "{args:?}: {code:?} {error}");
    }
}

/// Exit code 3 tells a supervisor that retrying will not help.
#[test]
fn serve_exits_3_on_a_data_directory_that_it_must_not_use() {
    for (file, why) in [("identity", "cannot be used"), ("letter", "it contains letter")] {
        let data = tempfile::tempdir().expect("a directory");
        std::fs::write(data.path().join(file), "dear").expect("written");
        let (code, error) = run_for_exit_code_and_stderr(serve_command(data.path()));
        assert!(code == Some(3) && error.contains(why) && error.lines().count() == 1, "{code:?} {error}");
    }
}

struct NodeProcessWithLog {
    process: Child,
    log: Receiver<String>,
}

impl NodeProcessWithLog {
    fn start(data: &Path, peer: &str, args: &[&str]) -> Self {
        let mut command =
            moim_command(&["serve", "--auth", "open", "--client", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
        command.args(["--peer", peer, "--data"]).arg(data).args(args);
        Self::spawn_from_command(command)
    }

    fn spawn_from_command(mut command: Command) -> Self {
        let mut process = command.stderr(Stdio::piped()).spawn().expect("the binary runs");
        let lines = BufReader::new(process.stderr.take().expect("piped")).lines().map_while(Result::ok);
        let (sender, log) = channel();
        // Keep draining the log, so that the node can always write to it.
        std::thread::spawn(move || lines.for_each(|line| _ = sender.send(line)));
        Self { process, log }
    }

    fn wait_for_log(&self, what: &str) -> String {
        let mut lines = std::iter::from_fn(|| self.log.recv_timeout(TEST_WAIT_TIMEOUT).ok());
        lines.find(|line| line.contains(what)).unwrap_or_else(|| panic!("it did not log {what:?}"))
    }

    fn stop(mut self) {
        send_signal(self.process.id(), Signal::TERM);
        assert!(self.process.wait().expect("it ends").success());
    }
}

impl Drop for NodeProcessWithLog {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn node_stays_in_its_cluster_and_warns_if_join_names_another() {
    let directory = tempfile::tempdir().expect("a directory");
    let a = directory.path().join("a");
    let b = directory.path().join("b");
    let peer_a = ports::reserve_address().to_string();
    let node_a = NodeProcessWithLog::start(&a, &peer_a, &["--name", "a"]);
    node_a.wait_for_log("forming the cluster");
    let node_b = NodeProcessWithLog::start(&b, "127.0.0.1:0", &["--name", "b"]);
    node_b.wait_for_log("forming the cluster");
    node_b.stop();
    // A *marker* is a file next to the data directory that names the node's cluster.
    let markers = [&a, &b].map(|data| std::fs::read_to_string(data.with_extension("cluster")).expect("a marker"));
    let [cluster_a, cluster_b] = markers.each_ref().map(|text| text.lines().next().expect("an id"));

    let node_b = NodeProcessWithLog::start(&b, "127.0.0.1:0", &["--name", "b", "--join", &peer_a]);
    let warning = node_b.wait_for_log("--join leads to a node that refuses this one");
    assert!(warning.contains("WARN") && warning.contains(cluster_a) && warning.contains(cluster_b), "{warning}");
    assert!(warning.contains(&peer_a) && warning.contains("an empty data directory"), "{warning}");
    node_b.stop();
    node_a.stop();
}

#[test]
fn node_warns_once_for_each_setting_that_differs_from_the_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let a = directory.path().join("a");
    let b = directory.path().join("b");
    let [peer_a, peer_b] = [(); 2].map(|()| ports::reserve_address().to_string());
    let leader =
        NodeProcessWithLog::start(&a, &peer_a, &["--name", "a", "--history-ttl", "2d", "--history-grace", "0s"]);
    // This node is a learner, so it never leads.
    let learner_args = ["--name", "b", "--join", &peer_a, "--history-size", "10", "--history-ttl", "2d"];
    let learner = NodeProcessWithLog::start(&b, &peer_b, &learner_args);
    let warning = learner.wait_for_log("settings differ from the cluster's");
    assert!(warning.contains("WARN") && warning.contains("history.size is 10 here and none there"), "{warning}");
    assert!(!warning.contains("history.ttl"), "{warning}");

    leader.stop();
    let leader_args = ["--name", "a", "--history-size", "10", "--history-ttl", "3d", "--history-grace", "0s"];
    let leader = NodeProcessWithLog::start(&a, &peer_a, &leader_args);
    let warning = learner.wait_for_log("settings differ from the cluster's");
    assert!(warning.contains("history.ttl is 2d here and 3d there") && !warning.contains("history.size"), "{warning}");
    leader.stop();
}

const NOBODY_UID: u32 = 65534;

/// Returns `moim serve` on `data`, run as an unprivileged user from a copy of the binary in `directory`.
fn serve_as_nobody(directory: &Path, data: &Path) -> Command {
    let binary = directory.join("binary");
    if !binary.exists() {
        // That user may not be able to read the build directory. Use `cp`, because a file that this process wrote could
        // still be open in another test's child, and would then fail to execute.
        let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_moim")).arg(&binary).status();
        assert!(copied.expect("cp runs").success());
    }
    let template = moim_command(&["serve", "--auth", "open", "--client", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    let mut command = Command::new(binary);
    command.args(template.get_args()).args(["--peer", "127.0.0.1:0", "--data"]).arg(data).stdin(Stdio::null());
    remove_env_as_in(&mut command, &template);
    if is_running_as_root(directory) {
        command.uid(NOBODY_UID).gid(NOBODY_UID);
    }
    command
}

fn remove_env_as_in(command: &mut Command, template: &Command) {
    for (removed_variable, _) in template.get_envs() {
        command.env_remove(removed_variable);
    }
}

/// Infers this from the owner of a directory that the test has created.
fn is_running_as_root(directory: &Path) -> bool {
    directory.metadata().expect("it is there").uid() == 0
}

#[test]
fn unwritable_marker_is_refused_before_anything_is_written() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("moim");
    std::fs::create_dir(&data).expect("made");
    if is_running_as_root(directory.path()) {
        chown(&data, Some(NOBODY_UID), Some(NOBODY_UID)).expect("root may");
    }
    let command = serve_as_nobody(directory.path(), &data);
    std::fs::set_permissions(directory.path(), Permissions::from_mode(0o555)).expect("its owner may");
    let (code, error) = run_for_exit_code_and_stderr(command);
    assert!(code == Some(3) && error.lines().count() == 1, "{code:?} {error}");
    let marker = directory.path().join("moim.cluster");
    let suggested = data.join("n1");
    assert!(error.contains(&format!("needs the marker file {}", marker.display())), "{error}");
    assert!(error.contains(&format!("--data {}", suggested.display())), "{error}");
    assert_eq!(std::fs::read_dir(&data).expect("a directory").count(), 0);

    let mut node =
        serve_as_nobody(directory.path(), &suggested).stderr(Stdio::null()).spawn().expect("the binary runs");
    assert!(becomes_true_within(20, || data.join("n1.cluster").exists()), "the suggested directory works");
    node.kill().expect("it runs");
    node.wait().expect("it ends");
    std::fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).expect("its owner may");
}

/// Kubernetes mounts a volume like this with `fsGroup`: owned by root and writable by the group.
#[test]
#[ignore = "needs root"]
fn writable_volume_of_another_user_is_accepted() {
    let directory = tempfile::tempdir().expect("a directory");
    // The marker is written next to the data directory.
    std::fs::set_permissions(directory.path(), Permissions::from_mode(0o777)).expect("its owner may");
    let data = directory.path().join("volume");
    std::fs::create_dir(&data).expect("made");
    chown(&data, None, Some(NOBODY_UID)).expect("root may");
    std::fs::set_permissions(&data, Permissions::from_mode(0o2775)).expect("its owner may");
    let mut node = serve_as_nobody(directory.path(), &data).stderr(Stdio::null()).spawn().expect("the binary runs");
    assert!(becomes_true_within(20, || data.join("identity").exists()), "the node starts there");
    node.kill().expect("it runs");
    node.wait().expect("it ends");
    assert_eq!(data.metadata().expect("it is there").permissions().mode() & 0o7777, 0o2775);
}

fn serve_command(data: &Path) -> Command {
    let mut command = moim_command(&["serve", "--auth", "open", "--client", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    command.args(["--peer", "127.0.0.1:0", "--data"]).arg(data);
    command
}

fn run_until_ready(command: Command) {
    let node = NodeProcessWithLog::spawn_from_command(command);
    node.wait_for_log("ready for clients");
    node.stop();
}

fn restore(data: &Path) {
    let mut command = moim_command(&["restore", GOLDEN_BACKUP, "--data"]);
    command.arg(data);
    let (code, error) = run_for_exit_code_and_stderr(command);
    assert_eq!(code, Some(0), "{error}");
}

#[test]
fn join_with_an_admin_or_client_port_names_the_mistake() {
    let parent = tempfile::tempdir().expect("a directory");
    let [admin, client] = [(); 2].map(|()| ports::reserve_address().to_string());
    let mut command = moim_command(&["serve", "--auth", "open", "--client", &client, "--admin", &admin]);
    command.args(["--peer", "127.0.0.1:0", "--data"]).arg(parent.path().join("first"));
    let first = NodeProcessWithLog::spawn_from_command(command);
    first.wait_for_log("ready for clients");
    for address in [admin, client] {
        let joining = NodeProcessWithLog::start(&parent.path().join("second"), "127.0.0.1:0", &["--join", &address]);
        let line = joining.wait_for_log("admin or client port");
        assert!(line.contains(&address) && !line.contains("--expect"), "{line}");
    }
}

#[test]
fn restore_can_follow_a_start_on_a_lost_directory() {
    let parent = tempfile::tempdir().expect("a directory");
    let data = parent.path().join("node");
    run_until_ready(serve_command(&data));
    std::fs::remove_dir_all(&data).expect("removed");

    let (code, error) = run_for_exit_code_and_stderr(serve_command(&data));
    assert!(code == Some(3) && error.contains("moim restore"), "{code:?} {error}");
    assert!(!data.exists(), "a refused start writes nothing");

    let waiting = NodeProcessWithLog::start(&data, "127.0.0.1:0", &["--join", &ports::reserve_address().to_string()]);
    waiting.wait_for_log("moim starts");
    waiting.stop();
    restore(&data);
    run_until_ready(serve_command(&data));
}

#[test]
#[ignore = "needs root"]
fn root_does_not_take_over_the_node_of_another_user() {
    let parent = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(parent.path(), Permissions::from_mode(0o777)).expect("root may");
    let data = parent.path().join("node");
    run_until_ready(serve_as_nobody(parent.path(), &data));
    let (code, error) = run_for_exit_code_and_stderr(serve_command(&data));
    assert!(code == Some(3) && error.contains("belongs to user nobody"), "{code:?} {error}");
    run_until_ready(serve_as_nobody(parent.path(), &data));
}

/// Afterwards the other user cannot start the node, until root runs the `chown` command that the error suggests.
#[test]
#[ignore = "needs root"]
fn node_that_always_runs_as_root_starts_in_the_directory_of_another_user() {
    let parent = tempfile::tempdir().expect("a directory");
    let data = parent.path().join("ada's node");
    // These commands are built first, because `serve_as_nobody` detects root by the owner of `parent`.
    let nobody_before_chown = serve_as_nobody(parent.path(), &data);
    let nobody_after_chown = serve_as_nobody(parent.path(), &data);
    chown(parent.path(), Some(NOBODY_UID), Some(NOBODY_UID)).expect("root may");
    // The restored files belong to the other user.
    restore(&data);
    // Root starts twice, because only a node that has run is checked for its owner.
    run_until_ready(serve_command(&data));
    run_until_ready(serve_command(&data));

    let (code, error) = run_for_exit_code_and_stderr(nobody_before_chown);
    assert_eq!(code, Some(3), "{error}");
    let (_, chown_command) = error.split_once("run as root: ").expect("a suggested command");
    assert!(Command::new("sh").args(["-c", chown_command]).status().expect("sh runs").success());
    run_until_ready(nobody_after_chown);
}

#[test]
fn node_stopped_before_serving_logs_no_lost_sessions() {
    let data = tempfile::tempdir().expect("a directory");
    let mut command = moim_command(&["serve", "--auth", "open", "--client", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    command
        .args(["--peer", "127.0.0.1:0", "--join", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", "--expect", "3", "--data"])
        .arg(data.path());
    let mut node = command.stderr(Stdio::piped()).spawn().expect("the binary runs");
    let mut lines = BufReader::new(node.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("waiting for 2 of 3 nodes")), "it logs what it waits for");
    send_signal(node.id(), Signal::INT);
    let rest = lines.collect::<Vec<_>>().join("\n");
    assert!(node.wait().expect("it ends").success());
    assert!(rest.contains("before this node had any clients") && !rest.contains("lost"), "{rest}");
}

#[test]
fn clients_beyond_the_descriptor_limit_get_503_and_the_node_survives() {
    let data = tempfile::tempdir().expect("a directory");
    let client = ports::reserve_address();
    let template = moim_command(&["serve", "--auth", "open", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
    let mut command = Command::new("sh");
    let limit_files_and_exec = "ulimit -n 600; ulimit -S -n 100; exec \"$0\" \"$@\"";
    command.args(["-c", limit_files_and_exec]).arg(template.get_program());
    command.args(template.get_args()).args(["--client", &client.to_string(), "--data"]).arg(data.path());
    remove_env_as_in(&mut command, &template);
    let node = NodeProcessWithLog::spawn_from_command(command);
    let warning = node.wait_for_log("may have only 600 files open");
    assert!(warning.contains("allow 20512 for 20000 clients") && warning.contains("LimitNOFILE="), "{warning}");

    let connect = || TcpStream::connect(client).expect("somebody listens");
    let mut clients: Vec<TcpStream> = (0..700).map(|_| connect()).collect();
    let last = clients.last_mut().expect("there are some");
    let mut response = String::new();
    last.set_read_timeout(Some(TEST_WAIT_TIMEOUT)).expect("it is not zero");
    last.read_to_string(&mut response).expect("the response arrives in time");
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    node.stop();
}

#[test]
fn unwritable_log_only_loses_its_lines() {
    #[derive(Debug, PartialEq)]
    enum Log {
        FullDisk,
        ClosedPipe,
        UnreadPipe,
    }
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    for (case, stderr) in
        [(Log::FullDisk, Stdio::from(full)), (Log::ClosedPipe, Stdio::piped()), (Log::UnreadPipe, Stdio::piped())]
    {
        let data = tempfile::tempdir().expect("a directory");
        let client = ports::reserve_address();
        let mut command = moim_command(&["serve", "--auth", "open", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
        command.args(["--log-filter", "trace", "--client", &client.to_string(), "--data"]).arg(data.path());
        let mut node = command.stderr(stderr).spawn().expect("the binary runs");
        let mut pipe = node.stderr.take();
        if case == Log::ClosedPipe {
            drop(pipe.take());
        }
        let ready = || {
            let mut response = String::new();
            let exchanged = TcpStream::connect(client).and_then(|mut port| {
                port.set_read_timeout(Some(TEST_WAIT_TIMEOUT))?;
                port.write_all(b"GET /readyz HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")?;
                port.read_to_string(&mut response)
            });
            exchanged.is_ok() && response.starts_with("HTTP/1.1 200 ")
        };

        // Together, these requests log more than a pipe can hold.
        assert!(becomes_true_within(30, ready) && (0..200).all(|_| ready()), "{case:?}");
        send_signal(node.id(), Signal::HUP);
        assert!(ready(), "{case:?}: SIGHUP ends nothing");
        send_signal(node.id(), Signal::TERM);
        assert!(becomes_true_within(30, || node.try_wait().expect("it is ours").is_some()), "{case:?} ends");
        assert_eq!(node.wait().expect("it has ended").code(), Some(0), "{case:?}");
        drop(pipe);
    }
}

#[test]
fn cluster_secrets_listed_in_the_config_are_reloaded_on_sighup() {
    let directory = tempfile::tempdir().expect("a directory");
    let [old, new, config] = ["old", "new", "moim.toml"].map(|name| directory.path().join(name));
    for (file, letter) in [(&old, "o"), (&new, "n")] {
        std::fs::write(file, letter.repeat(32)).expect("written");
    }
    std::fs::write(&config, format!("cluster-secret-file = [{old:?}, {new:?}]\n")).expect("written");
    let node = NodeProcessWithLog::start(
        &directory.path().join("data"),
        "127.0.0.1:0",
        &["--config", &config.display().to_string()],
    );
    node.wait_for_log("ready for clients");
    std::fs::write(&new, "a".repeat(32)).expect("written");
    send_signal(node.process.id(), Signal::HUP);
    node.wait_for_log("the cluster's secret has changed. This node uses the first of 2 secrets");
    // The reload every 10 seconds could have logged that too. Only a SIGHUP logs that nothing has changed.
    send_signal(node.process.id(), Signal::HUP);
    node.wait_for_log("SIGHUP: the cluster's secret is the same");
}

#[test]
fn node_logs_its_status_and_notifies_systemd() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = UnixDatagram::bind(directory.path().join("notify")).expect("a socket");
    socket.set_read_timeout(Some(TEST_WAIT_TIMEOUT)).expect("it is not zero");
    // Read the socket continuously, as systemd does. It buffers only ten messages, and then blocks the node.
    let (sender, messages) = channel();
    std::thread::spawn(move || {
        let mut text = [0; 200];
        while let Ok(bytes) = socket.recv(&mut text) {
            _ = sender.send(String::from_utf8_lossy(&text[..bytes]).into_owned());
        }
    });
    let next = || messages.recv().expect("notified in time");
    // Skip watchdog pings and, on a busy machine, requests for more time. Both may come at any moment.
    let is_state_change = |text: &String| !text.starts_with("WATCHDOG=") && !text.starts_with("EXTEND_TIMEOUT");
    let next_state = || std::iter::repeat_with(next).find(is_state_change).expect("the iterator is endless");

    let data = directory.path().join("data");
    std::fs::create_dir(&data).expect("made");
    let lock = File::create(data.join("lock")).expect("made");
    lock.lock().expect("nobody else has it");
    let admin = ports::reserve_address().to_string();
    let mut command =
        moim_command(&["serve", "--auth", "open", "--name", "n1", "--client", "127.0.0.1:0", "--admin", &admin]);
    command.args(["--peer", "127.0.0.1:0", "--data"]).arg(data);
    command.env("NOTIFY_SOCKET", directory.path().join("notify")).env("WATCHDOG_USEC", "300000");
    let node = NodeProcessWithLog::spawn_from_command(command);

    // While the data directory is locked, the node asks for more time.
    while next() != "EXTEND_TIMEOUT_USEC=60000000\n" {}
    drop(lock);
    let start = node.wait_for_log("moim starts");
    assert!(start.contains(env!("CARGO_PKG_VERSION")) && start.contains("name=\"n1\""), "{start}");
    assert_eq!(next_state(), "READY=1\n");
    node.wait_for_log("ready for clients");
    node.wait_for_log("n1 leads, in term 1");
    while next() != "WATCHDOG=1\n" {}

    let (code, error) = run_for_exit_code_and_stderr(moim_command(&["upgrade", "--admin", &admin]));
    assert_eq!(code, Some(0), "{error}");
    let reloading = next_state();
    assert!(reloading.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{reloading}");
    assert_eq!(next_state(), "READY=1\n");

    send_signal(node.process.id(), Signal::TERM);
    assert_eq!(next_state(), "STOPPING=1\n");
    node.wait_for_log("moim has stopped");
}

#[test]
fn final_error_is_logged_as_json_in_json_log_format() {
    let data = tempfile::tempdir().expect("a directory");
    std::fs::write(data.path().join("letter"), "dear").expect("written");
    let any = ["--client", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--log-format", "json"];
    for (auth, code, why) in [("open", 3, "it contains letter"), ("jwt", 2, "--jwt-keys")] {
        let mut command = moim_command(&[&["serve", "--auth", auth][..], &any].concat());
        command.arg("--data").arg(data.path());
        let (exit_code, text) = run_for_exit_code_and_stderr(command);
        assert_eq!(exit_code, Some(code), "{text}");
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect();
        let last = &lines.last().expect("it logs the reason")["fields"]["message"];
        assert!(last.as_str().is_some_and(|last| last.contains(why)), "{last}");
    }
}

#[test]
fn a_proxy_header_that_is_not_expected_is_reported_once() {
    let data = tempfile::tempdir().expect("a directory");
    let client = ports::reserve_address();
    let mut command = moim_command(&["serve", "--auth", "open", "--admin", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
    command.args(["--client", &client.to_string(), "--data"]).arg(data.path());
    let node = NodeProcessWithLog::spawn_from_command(command);
    node.wait_for_log("ready for clients");
    for _ in 0..3 {
        let mut port = TcpStream::connect(client).expect("somebody listens");
        port.set_read_timeout(Some(TEST_WAIT_TIMEOUT)).expect("it is not zero");
        port.write_all(b"PROXY TCP4 192.0.2.1 192.0.2.2 5000 3000\r\nGET /readyz HTTP/1.1\r\n\r\n").expect("sent");
        let mut response = String::new();
        port.read_to_string(&mut response).ok();
        assert!(!response.contains("200"), "{response}");
    }
    let line = node.wait_for_log("begins with a PROXY header");
    assert!(line.contains("WARN") && line.contains("trusted-proxies") && line.contains("127.0.0.1"), "{line}");
    send_signal(node.process.id(), Signal::TERM);
    let rest: Vec<String> = std::iter::from_fn(|| node.log.recv_timeout(TEST_WAIT_TIMEOUT).ok()).collect();
    assert!(!rest.iter().any(|line| line.contains("PROXY")), "{rest:?}");
}

/// `tests/clients/` checks the HAProxy and nginx files in `scripts/deploy/`.
#[test]
#[ignore = "needs systemd-analyze"]
fn systemd_accepts_the_unit_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let unit = include_str!("../../scripts/deploy/moim.service");
    let path = directory.path().join("moim.service");
    std::fs::write(&path, unit.replace("/usr/bin/moim", env!("CARGO_BIN_EXE_moim"))).expect("written");
    let verify = Command::new("systemd-analyze").arg("verify").arg(&path).output().expect("systemd-analyze runs");
    let text = String::from_utf8_lossy(&verify.stderr);
    assert!(verify.status.success() && !text.contains("moim.service"), "{text}");
}
