//! Runs the state machine's golden scripts, where each line is a command or a query.
//!
//! Each command is a separate batch, proposed by the node given by `from=N`, or else by its default proposer. The
//! output shows its position and reply, its effects (`»`), and the keys that were added (`+`), changed (`~`) and
//! deleted (`-`).
//!
//! Other lines steer the runner:
//! - `start` starts a node's next incarnation. `wait` and `back` move the time.
//! - `again` applies the last batch again, with its sequence number raised by `ahead=`.
//! - `away` lists the online users without a transport. `offline late` proposes `Offline` for that list, stale or not.

mod chat;

use std::{collections::BTreeMap, error::Error, iter};

use goldenscript::{ArgumentConsumer, Command as Line, Context, Runner};
use moim_raft::{
    command::{
        AwayUser, Batch, Command, Generation, Limits, Namespace, NodeInfo, Position, Room, RoomEntry, SessionEpoch,
        Sid, User,
    },
    state::{Ban, BatchOutcome, EndedSession, State, read::EntryKind, replay::ReplayLimit},
};

use super::{key_format, output_format};

const DEFAULT_NODE: u64 = 1;
const SCAN_LIMIT: usize = 100;

pub struct StateScriptRunner {
    state: State,
    stamp: u64,
    nodes: BTreeMap<u64, StartedNode>,
    last_batch: Option<Batch>,
    last_away_list: Vec<AwayUser>,
}

#[derive(Default)]
struct StartedNode {
    incarnation: u64,
    last_sequence: u64,
}

impl Default for StateScriptRunner {
    fn default() -> Self {
        Self {
            state: State::default(),
            stamp: output_format::SCRIPT_START_TIME,
            nodes: BTreeMap::new(),
            last_batch: None,
            last_away_list: Vec::new(),
        }
    }
}

type ScriptResult<T> = std::result::Result<T, Box<dyn Error>>;

struct ParsedCommand {
    command: Command,
    default_proposer: u64,
}

struct ScriptArguments<'a>(ArgumentConsumer<'a>);

impl ScriptArguments<'_> {
    fn next(&mut self, what: &str) -> ScriptResult<String> {
        Ok(self.0.next_pos().ok_or_else(|| format!("{what} is missing"))?.to_owned())
    }

    fn next_number(&mut self, what: &str) -> ScriptResult<u64> {
        Ok(self.next(what)?.parse()?)
    }

    fn next_node_id(&mut self) -> ScriptResult<u64> {
        Ok(self.next("a node")?.trim_start_matches('n').parse()?)
    }

    fn next_sid(&mut self) -> ScriptResult<Sid> {
        parse_sid(&self.next("a session")?)
    }

    fn next_room(&mut self) -> ScriptResult<Room> {
        Ok(Room::new(self.next("a room")?).ok_or("not a room")?)
    }

    fn next_user(&mut self) -> ScriptResult<User> {
        parse_user(&self.next("a user")?)
    }

    fn has_flag(&mut self, name: &str) -> bool {
        iter::from_fn(|| self.0.next_pos()).any(|word| word == name)
    }

    fn named_value(&mut self, key: &str) -> Option<String> {
        self.0.take_key(key).map(str::to_owned)
    }
}

fn test_ns() -> Namespace {
    Namespace::new("/").expect("a name")
}

fn parse_user(name: &str) -> ScriptResult<User> {
    Ok(User::new(name).ok_or("not a user")?)
}

fn parse_sid(name: &str) -> ScriptResult<Sid> {
    Ok(Sid::parse(&format!("{name:_<20}")).ok_or("not a session")?)
}

fn test_pid(name: &str) -> [u8; 32] {
    let mut pid = [0; 32];
    pid[..name.len()].copy_from_slice(name.as_bytes());
    pid
}

impl StateScriptRunner {
    /// Parses a session's name. The generation is its current one, unless `generation=` is given.
    fn parse_epoch(&self, args: &mut ScriptArguments) -> ScriptResult<SessionEpoch> {
        let sid = args.next_sid()?;
        let first_generation = 1;
        let current = self.state.session(&sid).map_or(first_generation, |session| session.generation);
        let generation: Generation = args.named_value("generation").map_or(Ok(current), |text| text.parse())?;
        Ok(SessionEpoch { sid, generation })
    }

    fn parse_epochs(&self, args: &mut ScriptArguments) -> ScriptResult<Vec<SessionEpoch>> {
        let mut epochs = vec![self.parse_epoch(args)?];
        while let Ok(epoch) = self.parse_epoch(args) {
            epochs.push(epoch);
        }
        Ok(epochs)
    }

    /// Returns `None` if `name` is a query.
    fn parse_command(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<Option<ParsedCommand>> {
        if name == "drain" {
            let draining_node = args.next_node_id()?;
            let command = Command::TakeDrain { force: args.has_flag("force") };
            return Ok(Some(ParsedCommand { command, default_proposer: draining_node }));
        }
        if let Some(parsed) = self.parse_session_command(name, args)? {
            return Ok(Some(parsed));
        }
        let command = self.parse_default_node_command(name, args)?;
        Ok(command.map(|command| ParsedCommand { command, default_proposer: DEFAULT_NODE }))
    }

    /// Parses the commands whose first argument is the session that sends them.
    fn parse_session_command(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<Option<ParsedCommand>> {
        let parse_rest: fn(SessionEpoch, &mut ScriptArguments) -> ScriptResult<Command> = match name {
            "keep" => |by, _| Ok(Command::Keep(by)),
            "close" => |by, _| Ok(Command::Close(by)),
            "await" => |by, _| Ok(Command::AwaitEnd(by)),
            "join" => |by, args| Ok(Command::Join { by, room: args.next_room()? }),
            "leave" => |by, args| Ok(Command::Leave { by, room: args.next_room()? }),
            "enter" => |by, args| Ok(Command::Enter { by, room: args.next_room()? }),
            "exit" => |by, args| Ok(Command::Exit { by, room: args.next_room()? }),
            "note" => |by, args| Ok(Command::Note { by, note: args.next("a note")?.into_bytes() }),
            "say" => parse_say,
            _ => return Ok(None),
        };
        let by = self.parse_epoch(args)?;
        let node_of_session = self.state.session(&by.sid).map_or(DEFAULT_NODE, |session| session.node);
        Ok(Some(ParsedCommand { command: parse_rest(by, args)?, default_proposer: node_of_session }))
    }

    fn run_command_or_query(&mut self, name: &str, args: &mut ScriptArguments) -> ScriptResult<String> {
        let chosen_proposer = args.named_value("from").map(|node| node.trim_start_matches('n').parse()).transpose()?;
        let Some(ParsedCommand { command, default_proposer }) = self.parse_command(name, args)? else {
            return self.run_query(name, args);
        };
        self.propose(name, chosen_proposer.unwrap_or(default_proposer), command)
    }

    fn parse_default_node_command(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<Option<Command>> {
        Ok(Some(match name {
            "down" => {
                let node = args.next_node_id()?;
                let current = self.nodes.get(&node).map_or(0, |started| started.incarnation);
                let incarnation = args.named_value("incarnation").map_or(Ok(current), |text| text.parse())?;
                Command::Down { node, incarnation }
            }
            "remove" => Command::Removed { node: args.next_node_id()? },
            "open" => {
                let session_name = args.next("a session")?;
                let user = args.next_user()?;
                let guest = args.has_flag("guest");
                Command::Open {
                    sid: parse_sid(&session_name)?,
                    ns: test_ns(),
                    user,
                    guest,
                    pid: test_pid(&session_name),
                }
            }
            "resume" => self.parse_resume(args)?,
            "lose" => Command::Lost(self.parse_epochs(args)?),
            "unproxy" => Command::ProxyDrained(self.parse_epochs(args)?),
            "return" => Command::Returned { ns: test_ns(), user: args.next_user()? },
            "end_deploy" => Command::EndDeploy,
            "expire" => Command::Expire(self.parse_epochs(args)?),
            "take" => Command::TakeEnds(vec![args.next_sid()?]),
            "handled" => Command::ForgetEnds(vec![args.next_sid()?]),
            "disconnect" => Command::Disconnect { user: args.next_user()? },
            "ban" => {
                let user = args.next_user()?;
                let reason = args.named_value("reason").unwrap_or_default();
                let for_ms = args.named_value("for").map(|ms| ms.parse()).transpose()?;
                Command::Ban { user, for_ms, reason }
            }
            "unban" => Command::Unban { user: args.next_user()? },
            "grant" => Command::Grant { ns: test_ns(), user: args.next_user()?, room: args.next_room()? },
            "revoke" => Command::Revoke { ns: test_ns(), user: args.next_user()?, room: args.next_room()? },
            "post" => {
                let room = args.next_room()?;
                let text = args.next("a text")?;
                let user = args.named_value("user").map_or(Ok(User::SERVER), |name| parse_user(&name))?;
                let fields = args.named_value("fields").unwrap_or_default();
                let mid = args.named_value("mid");
                Command::Post { ns: test_ns(), room, user, text, fields, mid }
            }
            "delete" => {
                let room = args.next_room()?;
                let mut entries = vec![Position(args.next_number("a position")?)];
                while let Ok(position) = args.next_number("a position") {
                    entries.push(Position(position));
                }
                Command::DeleteEntries { ns: test_ns(), room, entries }
            }
            "delete_room" => Command::DeleteRoom { ns: test_ns(), room: args.next_room()? },
            "delete_user" => Command::DeleteUser { user: args.next_user()? },
            "limits" => Command::SetLimits(parse_limits(args)?),
            "level" => Command::SetLevel(args.next_number("a level")? as u16),
            "undrain" => {
                let node = args.next_node_id()?;
                match args.named_value("incarnation") {
                    Some(incarnation) => Command::Undrain { node, incarnation: incarnation.parse()? },
                    None => Command::EndDrain { node },
                }
            }
            "offline" if args.has_flag("late") => Command::Offline(self.last_away_list.clone()),
            "offline" => Command::Offline(self.state.away_users(&self.state.lost_sessions())),
            "forget" => {
                let (users, _cursor) = self.state.users_with_old_mids(None, SCAN_LIMIT);
                Command::ForgetMids(users)
            }
            "sweep" => {
                let (rooms, _cursor) = self.state.stale_rooms(None, SCAN_LIMIT);
                Command::Sweep(rooms)
            }
            _ => return self.parse_chat_command(name, args),
        }))
    }

    fn parse_resume(&self, args: &mut ScriptArguments) -> ScriptResult<Command> {
        let epoch = self.parse_epoch(args)?;
        let user_of_session = self.state.session(&epoch.sid).map(|session| session.user);
        let user = match args.named_value("user") {
            Some(name) => parse_user(&name)?,
            None => user_of_session.ok_or("whose?")?,
        };
        let session_name = output_format::sid_as_text(&epoch.sid).to_owned();
        let pid = test_pid(&args.named_value("pid").unwrap_or(session_name));
        let ns = match args.named_value("ns") {
            Some(name) => Namespace::new(name).ok_or("not a namespace")?,
            None => test_ns(),
        };
        Ok(Command::Resume { read: epoch, ns, user, pid })
    }

    fn propose(&mut self, name: &str, node: u64, command: Command) -> ScriptResult<String> {
        let proposer = self.nodes.get_mut(&node).ok_or("that node was not started")?;
        proposer.last_sequence += 1;
        let incarnation = proposer.incarnation;
        let sequence = proposer.last_sequence;
        Ok(self.apply(name, Batch { node, incarnation, sequence, stamp: self.stamp, commands: vec![command] }))
    }

    fn apply(&mut self, name: &str, batch: Batch) -> String {
        let before = key_format::state_kv_pairs(&self.state);
        let outcome = self.state.apply(&batch);
        let mut lines = Vec::new();
        match outcome {
            BatchOutcome::Skipped(why) => lines.push(format!("{name}: skipped, {why:?}")),
            BatchOutcome::Applied(commands) => {
                for applied in commands {
                    lines.push(format!(
                        "{} {name}: {}",
                        applied.position.0,
                        output_format::format_reply(&applied.reply)
                    ));
                    for effect in &applied.effects {
                        lines.push(format!("  » {}", output_format::format_effect(effect)));
                    }
                }
            }
        }
        let changes = key_format::changed_keys(&before, &key_format::state_kv_pairs(&self.state));
        let is_about_node =
            matches!(batch.commands[..], [Command::Started(_) | Command::Down { .. } | Command::Removed { .. }]);
        // Every batch changes the position, the clock and its node's row, so these would be noise.
        let mut omitted_keys = vec!["meta position".to_owned(), "meta clock".to_owned()];
        if !is_about_node {
            omitted_keys.push(format!("nodes {}", batch.node));
        }
        let is_shown = |change: &String| !omitted_keys.iter().any(|key| change.ends_with(key));
        lines.extend(changes.into_iter().filter(is_shown).map(|change| format!("  {change}")));
        self.last_batch = Some(batch);
        lines.join("\n")
    }

    fn run_query(&self, name: &str, args: &mut ScriptArguments) -> ScriptResult<String> {
        Ok(match name {
            "rooms" => {
                let session = self.state.session(&args.next_sid()?).ok_or("no such session")?;
                output_format::format_rooms(&self.state.rooms_of_session(&session))
            }
            "sids" => {
                let sids = self.state.sids_in_room(&test_ns(), &args.next_room()?);
                format!("[{}]", sids.iter().map(output_format::sid_as_text).collect::<Vec<_>>().join(" "))
            }
            "members" => join_lines_or_none(
                self.state
                    .members(&test_ns(), &args.next_room()?, None, SCAN_LIMIT)
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            ),
            "history" => {
                let (entries, _) =
                    self.state.history(&test_ns(), &args.next_room()?, None, None, SCAN_LIMIT, EntryKind::Any);
                join_lines_or_none(entries.iter().map(output_format::format_room_entry).collect())
            }
            "replay" => {
                let session = self.state.session(&args.next_sid()?).ok_or("no such session")?;
                let offset = args.next_number("an offset")?;
                let limit = ReplayLimit { entries: 100, bytes: 1 << 20 };
                match self.state.replay(&session, Position(offset), self.state.position(), limit) {
                    Ok(replay) => {
                        let entries = replay.entries.iter().map(|(room, entry)| format_entry_in(room, entry));
                        let omitted = replay.untold.iter().map(|room| format!("{room}: who came and went is left out"));
                        let changes = chat::format_replayed_changes(&replay);
                        join_lines_or_none(entries.chain(omitted).chain(changes).collect())
                    }
                    Err(why) => format!("refused: {}", why.as_str()),
                }
            }
            "bans" => {
                let format_ban = |(user, ban): (User, Ban)| {
                    format!(
                        "{user}: {:?} until {}",
                        ban.reason,
                        ban.until.map_or("unbanned".to_owned(), output_format::format_time)
                    )
                };
                join_lines_or_none(self.state.bans_after(None).map(format_ban).collect())
            }
            "entries_of" => {
                let (entries, _) = self.state.scan_user_entries(&args.next_user()?, None, SCAN_LIMIT);
                join_lines_or_none(entries.iter().map(|((_ns, room), entry)| format_entry_in(room, entry)).collect())
            }
            "noted" => {
                let note = self.state.session_note(&args.next_sid()?);
                note.map_or("nothing".to_owned(), |note| String::from_utf8_lossy(&note).into_owned())
            }
            "ends" => {
                let format_end = |end: EndedSession| {
                    let taken =
                        end.taken.map_or("nobody".to_owned(), |(node, incarnation)| format!("n{node}/{incarnation}"));
                    let session = output_format::sid_as_text(&end.sid);
                    let rooms = output_format::format_rooms(&end.rooms);
                    format!("{session} of {} in {rooms}: {:?}, taken by {taken}", end.user, end.why)
                };
                join_lines_or_none(self.state.unhandled_session_ends(None).map(format_end).collect())
            }
            "deploy" => {
                let deploy = self.state.last_deploy_stats().ok_or("there was no deploy")?;
                let nodes: Vec<String> = deploy.nodes.iter().map(|drained| format!("n{}", drained.node)).collect();
                format!(
                    "{}: {} moved, {} recovered, {} lost, {} away, gaps {:?}",
                    nodes.join(" "),
                    deploy.moved,
                    deploy.recovered,
                    deploy.lost,
                    deploy.unresumed_session_count(),
                    deploy.gaps
                )
            }
            "lost" => {
                join_lines_or_none(self.state.lost_sessions().iter().map(output_format::format_session_epoch).collect())
            }
            "online" => self.state.is_online(&test_ns(), &args.next_user()?).to_string(),
            "hash" => format!("{:032x}", self.state.hash()),
            _ => self.run_chat_query(name, args)?,
        })
    }
}

fn format_entry_in(room: &Room, entry: &RoomEntry) -> String {
    format!("{room}: {}", output_format::format_room_entry(entry))
}

fn join_lines_or_none(lines: Vec<String>) -> String {
    if lines.is_empty() { "none".to_owned() } else { lines.join("\n") }
}

fn parse_say(by: SessionEpoch, args: &mut ScriptArguments) -> ScriptResult<Command> {
    let room = args.next_room()?;
    let text = args.next("a text")?;
    let mid = args.named_value("mid");
    Ok(match args.named_value("fields") {
        Some(fields) => Command::PublishObject { by, room, text, fields, mid },
        None => Command::Publish { by, room, text, mid },
    })
}

fn parse_limits(args: &mut ScriptArguments) -> ScriptResult<Limits> {
    let mut limits = Limits::default();
    while let Some((name, value)) = args.0.next_key() {
        let limit = match name {
            "history_size" => &mut limits.history_size,
            "history_ttl" => &mut limits.history_ttl_ms,
            "mid_window" => &mut limits.mid_window_ms,
            "mids_per_user" => &mut limits.mids_per_user,
            "rooms_per_user" => &mut limits.rooms_per_user,
            "sessions_per_user" => &mut limits.sessions_per_user,
            "presence_limit" => &mut limits.presence_limit,
            other => return Err(format!("{other} is no limit").into()),
        };
        *limit = value.parse()?;
    }
    Ok(limits)
}

impl Runner for StateScriptRunner {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &Context) -> ScriptResult<String> {
        let mut args = ScriptArguments(line.consume_args());
        match line.name.as_str() {
            "start" => {
                let node = args.next_node_id()?;
                let started = self.nodes.entry(node).or_default();
                started.incarnation += 1;
                started.last_sequence = 0;
                self.propose("start", node, Command::Started(NodeInfo::default()))
            }
            "wait" => {
                self.stamp += args.next_number("milliseconds")?;
                Ok(String::new())
            }
            "back" => {
                self.stamp -= args.next_number("milliseconds")?;
                Ok(String::new())
            }
            "away" => {
                self.last_away_list = self.state.away_users(&self.state.lost_sessions());
                Ok(join_lines_or_none(self.last_away_list.iter().map(|away| away.user.to_string()).collect()))
            }
            "again" => {
                let mut batch = self.last_batch.clone().ok_or("there was none before")?;
                if let Some(skipped_sequences) = args.named_value("ahead") {
                    batch.sequence += skipped_sequences.parse::<u64>()?;
                }
                Ok(self.apply("again", batch))
            }
            name => self.run_command_or_query(name, &mut args),
        }
    }
}
