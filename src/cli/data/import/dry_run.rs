//! `moim import --dry-run`: reports what a file contains, and what the cluster would refuse.
//!
//! History limits are checked locally, against the cluster status. Namespaces and `limits.text` are per-node settings,
//! so a node is asked to check each message that is the largest in its namespace so far.

use std::io;

use http::Method;
use moim_raft::{
    cluster::clock::wall_clock,
    command::{Namespace, Stamp},
    level,
    state::{FUTURE_LEEWAY_MS, HISTORY_ENTRY_OVERHEAD_BYTES, RoomName},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use super::{
    bad_lines::BAD_LINES_MAX,
    deletion_check::room_entries,
    record::{Location, Record},
    sender::all_nodes_support,
    sort_error,
};
use crate::cli::{
    CliError, admin_client::AdminClient, chat::listing::format_utc, pluralize, print_error, print_wrapped,
    terminal::output::sanitize_for_terminal,
};

const LISTED_ROOMS_MAX: u64 = 20;
const DAY_MS: Stamp = 86_400_000;

#[derive(Deserialize)]
struct Status {
    chat: Option<Chat>,
}

#[derive(Default, Deserialize)]
struct Chat {
    rooms: Option<u64>,
    retention: Option<Retention>,
}

#[derive(Clone, Copy, Deserialize)]
struct Retention {
    messages: u64,
    bytes: u64,
    ttl_ms: u64,
}

/// Checks messages that are sorted by room and time. Fails with the exit code of the first refusal.
pub async fn check(admin: &mut AdminClient, sorted: impl Iterator<Item = io::Result<Record>>) -> Result<(), CliError> {
    let (status, _) = admin.status_and_responder::<Status>().await?;
    let chat = status.chat.unwrap_or_default();
    if chat.retention.is_none() {
        print_error("warning: the cluster does not report its history limits, so they are not checked");
    }
    let has_node_check = all_nodes_support(admin, level::IMPORT_DRY_RUNS).await?;
    if !has_node_check {
        print_error("warning: namespaces and limits.text are not checked until all nodes are upgraded");
    }

    let mut run = DryRun { admin, chat, largest_accepted: None, rooms: 0, messages: 0, refusals: Vec::new() };
    let mut current: Option<RoomSummary> = None;
    for record in sorted {
        let record = record.map_err(sort_error)?;
        if let Some(finished_room) = current.take_if(|room| room.name != record.room) {
            run.list_and_check_room(&finished_room).await?;
        }
        current.get_or_insert_with(|| RoomSummary::starting_at(&record)).add(&record);
        if has_node_check {
            run.check_on_node(&record).await?;
        }
    }
    if let Some(room) = current {
        run.list_and_check_room(&room).await?;
    }
    run.finish()
}

/// Asks a node whether it would import a message with this text.
pub async fn check_text_on_node(
    admin: &mut AdminClient,
    (ns, room): &RoomName,
    line: u64,
    text: Value,
) -> Result<(), CliError> {
    let body = json!({ "dry_run": true, "rooms": [
        { "ns": ns.as_str(), "room": room.as_str(), "messages": [{ "text": text, "at": 0, "line": line }] },
    ] });
    admin.send_idempotent::<IgnoredAny>(Method::POST, "/v1/import", body.to_string().into()).await.map(drop)
}

struct DryRun<'a> {
    admin: &'a mut AdminClient,
    chat: Chat,
    /// The current namespace, and the content size of the largest message that the node has accepted in it.
    largest_accepted: Option<(Namespace, u64)>,
    rooms: u64,
    messages: u64,
    refusals: Vec<CliError>,
}

impl DryRun<'_> {
    async fn check_on_node(&mut self, record: &Record) -> Result<(), CliError> {
        let Record { room: (ns, _), line, .. } = record;
        let bytes = content_bytes(record);
        let is_known_to_fit = self
            .largest_accepted
            .as_ref()
            .is_some_and(|(accepted_ns, accepted_bytes)| accepted_ns == ns && bytes <= *accepted_bytes);
        if self.has_too_many_refusals() || is_known_to_fit {
            return Ok(());
        }
        // Only the size matters, so send filler. The size includes the two quotes of the JSON string.
        let text = "x".repeat((bytes as usize).saturating_sub(2));
        match check_text_on_node(self.admin, &record.room, *line, text.into()).await {
            Ok(()) => self.largest_accepted = Some((ns.clone(), bytes)),
            // A refusal of the message names its line. Any other error means that the check itself failed.
            Err(refusal) if refusal.to_string().contains(&format!("line {line}: ")) => self.refusals.push(refusal),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn list_and_check_room(&mut self, room: &RoomSummary) -> Result<(), CliError> {
        self.rooms += 1;
        self.messages += room.messages;
        let (ns, name) = &room.name;
        if self.rooms <= LISTED_ROOMS_MAX {
            let [from, to] = [room.oldest, room.newest].map(|message| format_utc(message.at as i64));
            let line = format!("{name} in {ns}: {}, {from} to {to}", pluralize(room.messages, "message"));
            print_wrapped(&(sanitize_for_terminal(line) + "\n"));
        }

        if self.has_too_many_refusals() {
            return Ok(());
        }
        let Some(retention) = self.chat.retention else { return Ok(()) };
        #[expect(clippy::disallowed_methods, reason = "a dry run only predicts, and the status has no time")]
        let now = wall_clock();
        self.refusals.extend(room.refusals(retention, now).into_iter().map(CliError::Unsafe));

        let is_cluster_empty = self.chat.rooms == Some(0);
        let is_already_refused = room.messages > retention.messages;
        if is_cluster_empty || is_already_refused {
            return Ok(());
        }
        self.warn_if_room_would_overflow(room, retention).await
    }

    async fn warn_if_room_would_overflow(&mut self, room: &RoomSummary, retention: Retention) -> Result<(), CliError> {
        let (ns, name) = &room.name;
        let entries = room_entries(self.admin, ns.as_str(), name.as_str()).await?;
        if entries + room.messages > retention.messages {
            print_error(&format!(
                "warning: room {:?} has {entries} entries already, so it would exceed history.size ({}) unless these \
                 messages were imported before",
                name.as_str(),
                retention.messages
            ));
        }
        Ok(())
    }

    fn has_too_many_refusals(&self) -> bool {
        self.refusals.len() as u64 >= BAD_LINES_MAX
    }

    fn finish(self) -> Result<(), CliError> {
        if self.rooms > LISTED_ROOMS_MAX {
            print_wrapped(&format!("and {}\n", pluralize(self.rooms - LISTED_ROOMS_MAX, "more room")));
        }
        let what = format!("{} into {}", pluralize(self.messages, "message"), pluralize(self.rooms, "room"));
        let Some(first) = self.refusals.first() else {
            print_wrapped(&format!(
                "Would import {what}, skipping any that were already imported. Nothing was changed.\n"
            ));
            return Ok(());
        };
        self.refusals.iter().for_each(|refusal| print_error(&refusal.to_string()));
        let more = if self.has_too_many_refusals() { ", possibly for other reasons too" } else { "" };
        print_error(&format!("the import of {what} would fail{more}; nothing was changed"));
        Err(CliError::Reported(first.exit_code()))
    }
}

struct RoomSummary {
    name: RoomName,
    messages: u64,
    bytes: u64,
    oldest: MessageTime,
    newest: MessageTime,
}

#[derive(Clone, Copy)]
struct MessageTime {
    at: Stamp,
    location: Location,
}

impl MessageTime {
    fn of(record: &Record) -> Self {
        Self { at: record.micros / 1000, location: record.location() }
    }
}

impl RoomSummary {
    fn starting_at(record: &Record) -> Self {
        let time = MessageTime::of(record);
        Self { name: record.room.clone(), messages: 0, bytes: 0, oldest: time, newest: time }
    }

    fn add(&mut self, record: &Record) {
        self.messages += 1;
        self.bytes += HISTORY_ENTRY_OVERHEAD_BYTES + content_bytes(record);
        self.newest = MessageTime::of(record);
    }

    /// Returns the reasons why these messages would be refused even by an empty room.
    fn refusals(&self, retention: Retention, now: Stamp) -> Vec<String> {
        let Self { name: (_, room), messages, bytes, oldest, newest } = self;
        let room = room.as_str();
        let age = now.saturating_sub(oldest.at);
        let mut refusals = Vec::new();
        if age > retention.ttl_ms {
            let days = age.div_ceil(DAY_MS);
            refusals
                .push(format!("{}: the message is older than history.ttl; raise it above {days}d", oldest.location));
        }
        if newest.at > now + FUTURE_LEEWAY_MS {
            refusals.push(format!("{}: the time is in the future; check its unit and its time zone", newest.location));
        }
        for (setting, limit, needed) in [("size", retention.messages, *messages), ("bytes", retention.bytes, *bytes)] {
            if needed > limit {
                refusals.push(format!("room {room:?} would exceed history.{setting} ({limit}); it needs {needed}"));
            }
        }
        refusals
    }
}

fn content_bytes(record: &Record) -> u64 {
    (record.text.len() + record.field_members().len()) as u64
}
