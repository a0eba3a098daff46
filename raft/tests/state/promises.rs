//! Promises of the state machine that need arithmetic or many sessions. The golden scripts test all others
//! (`scripts.rs`).

mod batches;
mod changes;
mod direct;
mod mids;
mod random;
mod replay;
mod sessions;
mod sockets;
mod trimming;

use moim_raft::{
    command::{
        Batch, Command, Effect, Generation, Holder, Limits, Mark, Namespace, NodeInfo, Position, Refusal, Reply, Room,
        RoomEntry, Sid, Unseated, User, What,
    },
    state::{
        Applied, Outcome, Skipped, State,
        read::EntryKind,
        replay::{Incomplete, ReplayLimit},
    },
};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const NOW: u64 = 1_700_000_000_000;
const ALL: ReplayLimit = ReplayLimit { entries: 10_000, bytes: 8 << 20 };

fn ns() -> Namespace {
    Namespace::new("/").unwrap()
}

fn room(name: &str) -> Room {
    Room::new(name).unwrap()
}

fn user(name: &str) -> User {
    User::new(name).unwrap()
}

fn sid(name: &str) -> Sid {
    Sid::parse(&format!("{name:_>20}")).unwrap()
}

fn pid(name: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash[..name.len()].copy_from_slice(name.as_bytes());
    hash
}

/// A state, and the nodes that propose to it.
struct Script {
    state: State,
    stamp: u64,
    /// Incarnation and last sequence of nodes 0 to 3.
    nodes: [(u64, u64); 4],
    /// The node that proposes the next commands.
    at: u64,
}

impl Script {
    fn new() -> Self {
        let mut script = Self { state: State::default(), stamp: NOW, nodes: [(0, 0); 4], at: 1 };
        for node in [3, 2, 1] {
            script.start(node);
        }
        script.run(Command::SetLimits(Limits::default()));
        script
    }

    fn limited(change: impl FnOnce(&mut Limits)) -> Self {
        let mut script = Self::new();
        let mut limits = Limits::default();
        change(&mut limits);
        script.run(Command::SetLimits(limits));
        script
    }

    /// A state at the newest level.
    fn newest(change: impl FnOnce(&mut Limits)) -> Self {
        let mut script = Self::limited(change);
        script.run(Command::SetLevel(moim_raft::level::KNOWN.max));
        script
    }

    fn at_level_2() -> Self {
        let mut script = Self::new();
        script.run(Command::SetLevel(2));
        script
    }

    /// Starts a new incarnation of a node, which also proposes the next commands.
    fn start(&mut self, node: u64) {
        self.at = node;
        self.nodes[node as usize] = (self.nodes[node as usize].0 + 1, 0);
        self.run(Command::Started(NodeInfo::default()));
    }

    /// Makes the next batch of a node, without applying it.
    fn batch(&mut self, node: u64, commands: Vec<Command>) -> Batch {
        let (incarnation, sequence) = &mut self.nodes[node as usize];
        *sequence += 1;
        Batch { node, incarnation: *incarnation, sequence: *sequence, stamp: self.stamp, commands }
    }

    fn run_all(&mut self, commands: Vec<Command>) -> Vec<Applied> {
        let batch = self.batch(self.at, commands);
        match self.state.apply(&batch) {
            Outcome::Applied(applied) => applied,
            Outcome::Skipped(why) => panic!("skipped: {why:?}"),
        }
    }

    fn run(&mut self, command: Command) -> Applied {
        self.run_all(vec![command]).remove(0)
    }

    fn reply(&mut self, command: Command) -> Reply {
        self.run(command).reply
    }

    fn open(&mut self, name: &str, who: &str) -> Holder {
        self.open_as(name, who, false).expect("opened")
    }

    fn open_as(&mut self, name: &str, who: &str, guest: bool) -> Result<Holder, Refusal> {
        let open = Command::Open { sid: sid(name), ns: ns(), user: user(who), guest, pid: pid(name) };
        match self.reply(open) {
            Reply::Seated { generation, .. } => Ok(Holder { sid: sid(name), generation }),
            Reply::Refused(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    fn resume(&mut self, read: &Holder, name: &str, who: &str) -> Reply {
        self.reply(Command::Resume { read: read.clone(), ns: ns(), user: user(who), pid: pid(name) })
    }

    /// Resumes alice's session, read at that generation.
    fn take_over(&mut self, read: &Holder, generation: Generation) -> Reply {
        self.resume(&at(read, generation), "a", "alice")
    }

    fn join(&mut self, by: &Holder, name: &str) -> Applied {
        self.run(Command::Join { by: by.clone(), room: room(name) })
    }

    fn leave(&mut self, by: &Holder, name: &str) -> Applied {
        self.run(Command::Leave { by: by.clone(), room: room(name) })
    }

    fn enter(&mut self, by: &Holder, name: &str) -> Applied {
        self.run(Command::Enter { by: by.clone(), room: room(name) })
    }

    fn exit(&mut self, by: &Holder, name: &str) -> Applied {
        self.run(Command::Exit { by: by.clone(), room: room(name) })
    }

    fn say(&mut self, by: &Holder, name: &str, text: &str) -> Applied {
        self.say_once(by, name, text, None)
    }

    fn say_once(&mut self, by: &Holder, name: &str, text: &str, mid: Option<&str>) -> Applied {
        let (text, mid) = (text.to_owned(), mid.map(str::to_owned));
        self.run(Command::Publish { by: by.clone(), room: room(name), text, mid })
    }

    fn texts(&self, name: &str) -> Vec<String> {
        let (entries, _) = self.state.history(&ns(), &room(name), None, None, usize::MAX, EntryKind::Any);
        entries.iter().map(in_short).collect()
    }

    fn replay(&self, name: &str, offset: Position) -> Result<Vec<String>, Incomplete> {
        self.replay_at(name, offset, self.state.position(), ALL)
    }

    fn replay_at(
        &self,
        name: &str,
        from: Position,
        seam: Position,
        max: ReplayLimit,
    ) -> Result<Vec<String>, Incomplete> {
        let session = self.state.session(&sid(name)).expect("a session with this sid");
        let due = self.state.replay(&session, from, seam, max)?.entries;
        assert!(due.is_sorted_by(|a, b| a.1.position < b.1.position), "each position once, in order");
        Ok(due.iter().map(|(room, entry)| format!("{room}:{}", in_short(entry))).collect())
    }

    fn attached(&self, name: &str) -> Option<bool> {
        self.state.session(&sid(name)).map(|session| self.state.is_attached(&session))
    }
}

fn in_short(entry: &RoomEntry) -> String {
    match &entry.what {
        What::Message { text, .. } | What::Changed { text, .. } => text.clone(),
        What::Joined => format!("+{}", entry.user),
        What::Left => format!("-{}", entry.user),
        What::Object { text, fields, .. } => format!("{text} {fields}"),
        What::Deleted { message } => format!("x{}", message.0),
    }
}

fn at(holder: &Holder, generation: Generation) -> Holder {
    Holder { generation, ..holder.clone() }
}
