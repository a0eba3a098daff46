//! The child's side of the harness: one store, controlled by lines on stdin.
//!
//! ```text
//! parent   7 hash 812                    number, request, arguments
//! child    @7 ok index=812 hash=9f…      the same number, `ok` or `no`, results
//! child    @ack p0.1.3.0 17 812          or an event, which responds to no request
//! ```
//!
//! | request | arguments | response |
//! | --- | --- | --- |
//! | `open` | `data= name= at= join=A,B expect= heartbeat= election= replace= snapshot=` | `node=` |
//! | `status` | | `node= leader= term= committed= applied= snapshot= incarnation= started= voters= silent=` |
//! | `hash` | an index | `index= hash=`, once that index is applied |
//! | `load` | see [`WriteLoadOptions`] | a *load* has started, which keeps writing in the background |
//! | `acked` | | `acked=` of that load, so far |
//! | `unload` | | see [`crate::load_generator::WriteLoadStats`] |
//! | `fill` | total bytes, bytes per message | the messages were written, to a namespace that is not dumped |
//! | `snapshot` | | `index=` of a new snapshot that covers everything this node has applied |
//! | `members` | | `silent=ID:MS,ID:MS`: the time since the leader's last contact with each node |
//! | `fresh` | | `applied=`, after a linearizable read |
//! | `write` | | one session was opened, so proposals of this node take effect |
//! | `transfer` | a node's id, or nothing | leadership was transferred, or this node did not lead |
//! | `arm` | `POINT NTH kill\|eio\|enospc\|pause` | a failpoint is armed (also before `open`) |
//! | `go` | | threads that are paused at a failpoint resume |
//! | `dump` | a path | the file lists all messages, one `room position text` per line |
//! | `close` | | the node then exits with 0 |
//!
//! Times are in milliseconds. In `status`, `silent` is the time since the last contact with a leader that has a quorum.
//!
//! The events are `listening ADDR`, `term T LEADER` (whenever either changes), `hit POINT` (at an armed failpoint), and
//! the outcome of each write of a load: `ack`, `unknown`, `refused` or `trouble`. If its store fails, a node prints
//! `fatal WHY`, then `answered` if all pending writes got a response or else `hanging`, and exits with 1.

use std::{
    fmt::Display,
    io::{BufRead, Write},
    path::PathBuf,
    process::exit,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use moim_raft::{
    Feeds, Play, Secret, Store, StoreConfig,
    command::{Command, Limits, Namespace, NodeInfo, RoomEntryBody, Sid, User},
    state::{AppliedCommand, read::EntryKind},
};
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    bulk_writer,
    child_handle::{find_key_value, parse_key_value},
    load_generator::{RunningWriteLoad, WriteLoadOptions},
};

static FAILPOINTS_RESUMED: AtomicBool = AtomicBool::new(false);

pub const CHILD_OUTPUT_PREFIX: char = '@';

/// What `status` reports as `leader` while there is none.
pub const NO_LEADER: u64 = 0;

const PARENT_GONE_EXIT_CODE: i32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a failed store may take to close, and to respond to its callers.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const PARENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Prints one line. A single pipe write of less than a page is atomic, so the line arrives whole or not at all.
pub fn print_to_parent(line: impl Display) {
    let line = format!("{CHILD_OUTPUT_PREFIX}{line}\n");
    let mut out = std::io::stdout().lock();
    if out.write_all(line.as_bytes()).and_then(|()| out.flush()).is_err() {
        exit(PARENT_GONE_EXIT_CODE);
    }
}

/// Runs until the parent sends `close` or exits.
pub fn run_child_node(listen: &str) -> ! {
    // libtest may have printed half a line.
    println!();
    let (sender, requests) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            _ = sender.send(line);
        }
        exit(PARENT_GONE_EXIT_CODE);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(serve_parent_requests(listen, requests));
    exit(0);
}

async fn serve_parent_requests(listen: &str, mut requests: mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind(listen).await.expect("the address is free");
    print_to_parent(format_args!("listening {}", listener.local_addr().unwrap()));
    let mut listener = Some(listener);
    let mut node: Option<Arc<ChildNode>> = None;
    while let Some(line) = requests.recv().await {
        let (number, request) = line.split_once(' ').expect("number and request");
        let (verb, words) = request.split_once(' ').unwrap_or((request, ""));
        match (verb, &node) {
            ("open", None) => match open_child_node(words, listener.take().expect("opened once")).await {
                Ok(opened) => {
                    print_to_parent(format_args!("{number} ok node={}", opened.store.node()));
                    node = Some(Arc::new(opened));
                }
                Err(e) => {
                    print_to_parent(format_args!("{number} no {e}"));
                    exit(1);
                }
            },
            #[cfg(debug_assertions)]
            ("arm", _) => {
                arm_failpoint(words);
                print_to_parent(format_args!("{number} ok"));
            }
            (_, Some(node)) => {
                // A slow request must not block the others.
                tokio::spawn(respond_to_parent(node.clone(), number.to_owned(), request.to_owned()));
            }
            _ => print_to_parent(format_args!("{number} no it is not open")),
        }
    }
}

async fn respond_to_parent(node: Arc<ChildNode>, number: String, request: String) {
    let completed = timeout(PARENT_REQUEST_TIMEOUT, node.handle_request(&request)).await;
    match completed.unwrap_or_else(|_| Err("it took too long".to_owned())) {
        Ok(words) => print_to_parent(format_args!("{number} ok {words}")),
        Err(why) => print_to_parent(format_args!("{number} no {}", why.replace('\n', " "))),
    }
    if request == "close" {
        exit(0);
    }
}

/// Makes the `nth` pass through `point`, a named place in the store's code, fail, pause or kill the process.
#[cfg(debug_assertions)]
fn arm_failpoint(words: &str) {
    const EIO: i32 = 5;
    const ENOSPC: i32 = 28;
    let [point, nth, action] = words.split(' ').collect::<Vec<_>>()[..] else { panic!("{words}") };
    let action: fn() -> std::io::Result<()> = match action {
        "eio" => || Err(std::io::Error::from_raw_os_error(EIO)),
        "enospc" => || Err(std::io::Error::from_raw_os_error(ENOSPC)),
        // Like `kill -9`: nothing is unwound or flushed.
        "kill" => || std::process::abort(),
        "pause" => || {
            while !FAILPOINTS_RESUMED.load(Ordering::SeqCst) {
                std::thread::sleep(POLL_INTERVAL);
            }
            Ok(())
        },
        _ => panic!("{words}"),
    };
    let event = format!("hit {point}");
    moim_raft::fail::arm(point, nth.parse().unwrap(), move || {
        print_to_parent(event);
        action()
    });
}

struct ChildNode {
    store: Store,
    name_with_id: String,
    load: Arc<Mutex<Option<RunningWriteLoad>>>,
    names_issued: AtomicU64,
    fatal_watcher: JoinHandle<()>,
}

async fn open_child_node(words: &str, listener: TcpListener) -> moim_raft::Result<ChildNode> {
    let ms = |key| Duration::from_millis(parse_key_value(words, key));
    let name: String = parse_key_value(words, "name");
    let config = StoreConfig {
        data: parse_key_value::<PathBuf>(words, "data"),
        info: NodeInfo { name: name.clone(), peer: parse_key_value(words, "at"), ..NodeInfo::default() },
        join: find_key_value(words, "join").unwrap_or_default().split(',').map(str::to_owned).collect(),
        expect: parse_key_value(words, "expect"),
        secret: Secret::default(),
        certificates: Default::default(),
        // Histories are not trimmed, because acknowledged messages are counted at the end.
        limits: Limits::UNBOUNDED,
        node_timeout: Duration::from_secs(2),
        session_ttl: Duration::from_secs(3600),
        presence_grace: Duration::from_secs(60),
        replace_after: ms("replace"),
        heartbeat: ms("heartbeat"),
        election: ms("election"),
        snapshot_every: parse_key_value(words, "snapshot"),
        disk: Default::default(),
    };
    let (store, feeds) = Store::open(config, listener).await?;
    tokio::spawn(resolve_all_tickets(feeds));
    tokio::spawn(report_leader_changes(store.clone()));
    let load = Arc::<Mutex<Option<RunningWriteLoad>>>::default();
    let fatal_watcher = tokio::spawn(exit_on_fatal_error(store.clone(), load.clone()));
    // Include the id, because a node with the same name on a new disk counts its incarnations from 1 again.
    let name_with_id = format!("{name}.{:x}", store.node());
    Ok(ChildNode { store, name_with_id, load, names_issued: AtomicU64::new(0), fatal_watcher })
}

async fn exit_on_fatal_error(store: Store, load: Arc<Mutex<Option<RunningWriteLoad>>>) {
    let why = store.wait_for_fatal_error().await.to_string();
    print_to_parent(format_args!("fatal {}", why.replace('\n', " ")));
    // As in the server, callers get their responses before the process exits.
    _ = timeout(STORE_CLOSE_TIMEOUT, store.close()).await;
    let running = load.lock().unwrap().take();
    let all_callers_answered = match running {
        Some(running) => timeout(STORE_CLOSE_TIMEOUT, running.stop()).await.is_ok(),
        None => true,
    };
    print_to_parent(if all_callers_answered { "answered" } else { "hanging" });
    exit(1);
}

/// Stands in for the server's player: a proposal returns only once its command's *ticket* is resolved.
async fn resolve_all_tickets(mut feeds: Feeds) {
    while let Some(play) = feeds.plays.recv().await {
        if let Play::Commands(commands) = play {
            commands.into_iter().for_each(|(applied, ticket)| ticket.resolve(Ok(&applied)));
        }
    }
}

async fn report_leader_changes(store: Store) {
    let mut reported = None;
    loop {
        let status = store.status();
        let term_and_leader = Some((status.term, status.leader));
        if term_and_leader != reported {
            if let Some(leader) = status.leader {
                print_to_parent(format_args!("term {} {leader}", status.term));
            }
            reported = term_and_leader;
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl ChildNode {
    async fn handle_request(&self, request: &str) -> Result<String, String> {
        let (verb, words) = request.split_once(' ').unwrap_or((request, ""));
        match verb {
            "status" => Ok(self.status_line()),
            "hash" => self.state_hash(words.parse().map_err(|_| "no index")?).await,
            "load" => {
                let options = WriteLoadOptions::parse(words);
                let running = RunningWriteLoad::start(self.store.clone(), self.name_with_id.clone(), options);
                let previous_load = self.load.lock().unwrap().replace(running);
                if previous_load.is_some() { Err("there was a load".to_owned()) } else { Ok(String::new()) }
            }
            "acked" => {
                let running = self.load.lock().unwrap();
                Ok(format!("acked={}", running.as_ref().map_or(0, RunningWriteLoad::ack_count)))
            }
            "unload" => {
                let running = self.load.lock().unwrap().take().ok_or("there is no load")?;
                Ok(running.stop().await.to_string())
            }
            "fill" => {
                let (total_bytes, message_bytes) = words.split_once(' ').ok_or("fill BYTES EACH")?;
                let total_bytes = total_bytes.parse().map_err(|_| "no bytes")?;
                let message_bytes = message_bytes.parse().map_err(|_| "no bytes")?;
                bulk_writer::write_filler_messages(&self.store, self.next_user_name(), total_bytes, message_bytes)
                    .await
                    .map(|()| String::new())
                    .map_err(|e| e.to_string())
            }
            "snapshot" => {
                let (index, _) = self.store.snapshot().await.map_err(|e| e.to_string())?;
                Ok(format!("index={index}"))
            }
            "members" => {
                let members = self.store.members().await.map_err(|e| e.to_string())?;
                let silent = members.iter().map(|member| format!("{}:{}", member.node, member.silent_ms));
                Ok(format!("silent={}", silent.collect::<Vec<_>>().join(",")))
            }
            "fresh" => {
                self.store.linearizable().await.map_err(|e| e.to_string())?;
                Ok(format!("applied={}", self.store.read_at(|_, index| index)))
            }
            "go" => {
                FAILPOINTS_RESUMED.store(true, Ordering::SeqCst);
                Ok(String::new())
            }
            "write" => self.try_probe_write().await,
            "transfer" => {
                match words.parse() {
                    Ok(id) => self.store.transfer_leadership_to(id).await,
                    Err(_) => self.store.transfer_leadership().await,
                }
                Ok(String::new())
            }
            "dump" => {
                std::fs::write(words, self.dump_messages()).map_err(|e| e.to_string())?;
                Ok(String::new())
            }
            "close" => {
                self.fatal_watcher.abort(); // A deliberate shutdown is not a failure.
                self.store.close().await.map(|()| String::new()).map_err(|e| e.to_string())
            }
            _ => Err(format!("unknown: {request}")),
        }
    }

    fn status_line(&self) -> String {
        let s = self.store.status();
        format!(
            "node={} leader={} term={} committed={} applied={} snapshot={} incarnation={} started={} voters={} silent={}",
            s.node,
            s.leader.unwrap_or(NO_LEADER),
            s.term,
            s.committed,
            s.applied,
            s.snapshot,
            self.store.incarnation(),
            s.started,
            s.voters.iter().map(u64::to_string).collect::<Vec<_>>().join(","),
            s.silent_for.map_or(u64::MAX, |silent| silent.as_millis() as u64),
        )
    }

    async fn state_hash(&self, index: u64) -> Result<String, String> {
        while self.store.status().applied < index {
            sleep(POLL_INTERVAL).await;
        }
        let (index, hash) = self.store.hash_at(Some(index)).map_err(|known| format!("known are {known:?}"))?;
        Ok(format!("index={index} hash={hash:032x}"))
    }

    fn next_user_name(&self) -> String {
        let n = self.names_issued.fetch_add(1, Ordering::Relaxed);
        format!("w.{}.{}.{n}", self.name_with_id, self.store.incarnation())
    }

    async fn try_probe_write(&self) -> Result<String, String> {
        open_session(&self.store, &self.next_user_name()).await.map(|_| String::new()).map_err(|e| e.to_string())
    }

    fn dump_messages(&self) -> String {
        self.store.read(|state| {
            let ns = test_ns();
            let mut out = String::new();
            for (room, _) in state.rooms_after(&ns, "", None) {
                let (entries, _has_more) = state.history(&ns, &room, None, None, usize::MAX, EntryKind::Any);
                for entry in entries {
                    if let RoomEntryBody::Message { text, .. } = entry.what {
                        out += &format!("{room} {} {text}\n", entry.position.0);
                    }
                }
            }
            out
        })
    }
}

pub fn test_ns() -> Namespace {
    Namespace::new("/").unwrap()
}

/// Opens a session for the user `name`, which must not have been used before.
pub async fn open_session(store: &Store, name: &str) -> moim_raft::Result<(Sid, AppliedCommand)> {
    open_session_in_namespace(store, test_ns(), name).await
}

pub async fn open_session_in_namespace(
    store: &Store,
    ns: Namespace,
    name: &str,
) -> moim_raft::Result<(Sid, AppliedCommand)> {
    let user = User::new(name).expect("a short name");
    let pid = hash_name(name);
    let sid = Sid::from_random(*pid.first_chunk().expect("it is longer"));
    let applied = store.propose_and_wait(Command::Open { sid: sid.clone(), ns, user, guest: false, pid }).await?;
    Ok((sid, applied))
}

/// Stretches a name to 32 pseudo-random bytes with FNV-1a.
fn hash_name(name: &str) -> [u8; 32] {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    let mut bytes = [0; 32];
    for (i, byte) in bytes.iter_mut().enumerate() {
        for b in name.bytes().chain([i as u8]) {
            hash = (hash ^ u64::from(b)).wrapping_mul(0x100_0000_01b3);
        }
        *byte = (hash >> 32) as u8;
    }
    bytes
}
