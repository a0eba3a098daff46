//! Runs the snapshot golden scripts. Each command goes to a state on disk and to one in memory, which must stay equal.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use goldenscript::{Command as Line, Context, Runner};
use moim_raft::{
    command::{Batch, Command, Namespace, NodeInfo, Room, SessionEpoch, Sid, User},
    disk::snapshot::SnapshotReader,
    level::Levels,
    state::State,
};

use super::{key_format, output_format};
use crate::disk_state_fixture::DiskStateFixture;

const ENVELOPE_HEAD_BYTES: usize = 10;

pub struct SnapshotScriptRunner {
    memory: State,
    disk: DiskStateFixture,
    sequence: u64,
    newest_snapshot: Option<PathBuf>,
}

impl Default for SnapshotScriptRunner {
    fn default() -> Self {
        Self { memory: State::default(), disk: DiskStateFixture::new(), sequence: 0, newest_snapshot: None }
    }
}

type ScriptResult<T> = std::result::Result<T, Box<dyn Error>>;

impl SnapshotScriptRunner {
    fn apply(&mut self, command: Command) {
        self.sequence += 1;
        let sequence = self.sequence;
        let stamp = output_format::SCRIPT_START_TIME;
        let batch = Batch { node: 1, incarnation: 1, sequence, stamp, commands: vec![command] };
        let outcome = self.memory.apply(&batch);
        self.disk.apply(&batch, &outcome);
    }

    fn publish_after_joining(&mut self, text: &str) {
        let sid = Sid::parse("phone_______________").expect("a sid");
        let room = Room::new("lobby").expect("a name");
        let by = SessionEpoch { sid: sid.clone(), generation: 1 };
        let is_first_command = self.sequence == 0;
        if is_first_command {
            let ns = Namespace::new("/").expect("a name");
            let user = User::new("ann").expect("a name");
            // Level 1, as in the first version, so the scripts also prove that later versions compute the same hashes.
            let info = NodeInfo { levels: Levels { min: 1, max: 1 }, ..NodeInfo::default() };
            self.apply(Command::Started(info));
            self.apply(Command::Open { sid, ns, user, guest: false, pid: [b'p'; 32] });
            self.apply(Command::Join { by: by.clone(), room: room.clone() });
        }
        self.apply(Command::Publish { by, room, text: text.to_owned(), mid: None });
    }

    fn compare_and_describe_states(&mut self) -> String {
        self.disk.assert_equals(&self.memory);
        format!("position {}, hash {:032x}", self.memory.position().0, self.memory.hash())
    }

    fn newest_snapshot(&self) -> ScriptResult<&Path> {
        Ok(self.newest_snapshot.as_deref().ok_or("there is no snapshot yet")?)
    }
}

/// Describes a snapshot file's parts, each `[length][envelope head][body]`, and then its key-value pairs.
fn describe_snapshot_parts(path: &Path) -> ScriptResult<String> {
    let mut lines = Vec::new();
    let bytes = fs::read(path)?;
    let mut rest = &bytes[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let (envelope, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        let (head, body) = envelope.split_at(ENVELOPE_HEAD_BYTES);
        let format = head[0];
        let kind = head[1];
        let variant_tag = usize::from(body[0]);
        let part = ["header", "rows", "end"][variant_tag];
        lines.push(format!("{part}: format {format}, kind {kind}, {} bytes", body.len()));
        rest = after;
    }
    let reader = SnapshotReader::open(path)?;
    let index = reader.point().index().unwrap_or(0);
    let pairs = reader.point().pairs;
    lines.push(format!("index {index}, {pairs} pairs, hash {:032x}", reader.point().hash));
    reader.for_each(|key, value| {
        lines.push(format!("  {}: {} bytes", key_format::format_state_key(key), value.len()));
        Ok(())
    })?;
    Ok(lines.join("\n"))
}

/// Returns the error from reading a damaged copy of the snapshot.
fn error_after_damage(path: &Path, damage: impl FnOnce(&mut Vec<u8>)) -> ScriptResult<String> {
    let mut bytes = fs::read(path)?;
    damage(&mut bytes);
    let copy = path.with_extension("damaged");
    fs::write(&copy, bytes)?;
    let read = SnapshotReader::open(&copy).and_then(|reader| reader.for_each(|_, _| Ok(())));
    fs::remove_file(&copy)?;
    let why = read.err().ok_or("it was read all the same")?.to_string();
    let path_that_varies = copy.display().to_string();
    Ok(why.replace(&path_that_varies, "the file"))
}

fn describe_snapshot_name(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let after_prefix = stem.split('-').skip(1);
    let numbers: Vec<&str> = after_prefix.map(|number| number.trim_start_matches('0')).collect();
    let [index, term, ..] = numbers[..] else { panic!("{stem} lacks an index or a term") };
    format!("snapshot of index {index} in term {term}")
}

impl Runner for SnapshotScriptRunner {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &Context) -> ScriptResult<String> {
        let mut args = line.consume_args();
        let mut number = || -> ScriptResult<usize> { Ok(args.next_pos().ok_or("a number is missing")?.parse()?) };
        Ok(match line.name.as_str() {
            "say" => {
                while let Some(text) = args.next_pos() {
                    self.publish_after_joining(text);
                }
                self.compare_and_describe_states()
            }
            "snapshot" => {
                let path = self.disk.write_snapshot();
                let name = describe_snapshot_name(&path);
                self.newest_snapshot = Some(path);
                name
            }
            "files" => {
                let directory = self.newest_snapshot()?.parent().expect("its directory");
                let mut files: Vec<PathBuf> = fs::read_dir(directory)?.map(|file| file.unwrap().path()).collect();
                files.sort();
                files.iter().map(|path| describe_snapshot_name(path)).collect::<Vec<_>>().join("\n")
            }
            "parts" => describe_snapshot_parts(self.newest_snapshot()?)?,
            "install" => {
                self.disk.install_snapshot();
                self.compare_and_describe_states()
            }
            "restart" => {
                self.disk.restart();
                self.compare_and_describe_states()
            }
            "lose-overlay" => {
                self.disk.lose_unsaved_changes();
                self.compare_and_describe_states()
            }
            "cut" => {
                let lost_bytes = number()?;
                error_after_damage(self.newest_snapshot()?, |bytes| bytes.truncate(bytes.len() - lost_bytes))?
            }
            "flip" => {
                let offset = number()?;
                error_after_damage(self.newest_snapshot()?, |bytes| bytes[offset] ^= 1)?
            }
            other => return Err(format!("{other} is no command of these scripts").into()),
        })
    }
}
