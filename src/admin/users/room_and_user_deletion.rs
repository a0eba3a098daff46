//! Deletes whole rooms and users. A deletion is split into several commands, so that none blocks the others for long.
//!
//! A deletion outlasts its caller, an election and a brief loss of the quorum. If its node stops first, the request can
//! be retried: it deletes whatever is left.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::extract::State;
use futures_util::future::try_join_all;
use http::StatusCode;
use moim_raft::{
    command::{Command, Position, Refusal, Reply, User},
    internal,
    state::{AppliedCommand, RoomName, State as Replicated, UserEntryScanCursor},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::user_actions;
use crate::{
    admin::{
        common::{
            canonical_names::{parse_canonical_room, parse_canonical_user},
            long_running::LongRunning,
            mutation_helpers::{MutationResponse, propose_and_await_play},
            request_response::{AdminFailure, PathNameExtractor, QueryParams, await_fresh_state},
        },
        peers::{bulk_writes::wait_for_capacity_of_all_nodes, removal_barrier::wait_for_other_nodes},
    },
    chat::external::commit_change::ExternalChangeError,
    node::{Node, operations::Operation},
};

/// Maximum room entries scanned in one read, because a read blocks the applying of commands.
const DELETION_SCAN_ENTRIES: usize = 500;
/// A deletion fails once it could not commit a step for this long.
const DELETION_STEP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const DELETION_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Tells the caller about copies of the deleted texts that are removed later, or never.
const DELETED_TEXT_COPIES_NOTE: &str = "The texts remain in each node's log and snapshots until the next compaction, which \
                       begins within an hour, or now with POST /v1/compact. Backups keep them.";

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RoomDeleted")]
pub struct DeleteRoomResponse {
    /// Number of members that the room had.
    members: u64,
    note: &'static str,
}

/// `DELETE /v1/rooms/{room}?ns=`: deletes the room with its history and memberships.
pub async fn delete_room(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    LongRunning(operation): LongRunning,
) -> Result<MutationResponse<DeleteRoomResponse>, AdminFailure> {
    let _job = node.operations.deletions.begin();
    let ns = params.served_namespace(&node)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    await_fresh_state(&node).await?;
    let read_room = || node.store.read(|state| state.room(&ns, &room));
    let before = read_room();
    let progress = || format!("deleting the room: {} messages left", read_room().map_or(0, |record| record.entries));
    let command = Command::DeleteRoom { ns: ns.clone(), room: room.clone() };
    let has_deleted = repeat_command_until_done(&node, &operation, &command, progress).await?;
    if before.is_none() && !has_deleted {
        return Err(ExternalChangeError::Refused(Refusal::NotFound).into());
    }
    let members = before.map_or(0, |record| record.members);
    Ok(MutationResponse::new(DeleteRoomResponse { members, note: DELETED_TEXT_COPIES_NOTE }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UserDeleted")]
pub struct DeleteUserResponse {
    /// Number of sessions that were ended.
    sessions: usize,
    /// Number of rooms that the user was a member of.
    rooms: usize,
    /// Number of deleted messages.
    messages: usize,
    note: &'static str,
}

/// `DELETE /v1/users/{user}`: deletes the user's sessions, memberships, mutes, profile, messages and reactions in all
/// namespaces, but not a ban.
pub async fn delete_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    LongRunning(operation): LongRunning,
) -> Result<MutationResponse<DeleteUserResponse>, AdminFailure> {
    let _job = node.operations.deletions.begin();
    let user = parse_canonical_user(&node, &name)?;
    let nothing_stored = || AdminFailure::not_found("nothing is stored for this user");

    // Each run reads the whole store, so the retries of an impatient caller must not pile up. They wait for the current
    // run, and then one more run serves them all.
    let requested_at = Instant::now();
    let mut last_run = operation.last_run.lock().await;
    if last_run.is_some_and(|began| began > requested_at) {
        return Err(nothing_stored());
    }
    let began = Instant::now();

    let sessions = user_actions::sessions_of_user(&node, &user).await?.len();
    let rooms = node
        .store
        .read(|state| state.namespaces_of_user(&user).iter().map(|ns| state.rooms_of_user(ns, &user).len()).sum());
    let has_profile_or_mute = node.store.read(|state| {
        state.namespaces_of_user(&user).iter().any(|ns| {
            internal::operator_profile(state, ns, &user).is_some()
                || !internal::muted_rooms(state, ns, &user, 1).is_empty()
        })
    });
    let progress = || "deleting sessions and memberships".to_owned();
    repeat_command_until_done(&node, &operation, &Command::DeleteUser { user: user.clone() }, progress).await?;

    // The user's sessions have ended on this node, so the user can add no entries without connecting again.
    let DeletedEntries { entries, messages } = delete_entries_of(&node, &operation, &user).await?;
    let reactions = delete_reactions_of(&node, &operation, &user).await?;
    *last_run = Some(began);

    if sessions + rooms + entries + reactions == 0 && !has_profile_or_mute {
        return Err(nothing_stored());
    }
    Ok(MutationResponse::new(DeleteUserResponse { sessions, rooms, messages, note: DELETED_TEXT_COPIES_NOTE }))
}

struct DeletedEntries {
    /// Messages, joins and leaves.
    entries: usize,
    messages: usize,
}

async fn delete_entries_of(node: &Node, operation: &Operation, user: &User) -> Result<DeletedEntries, AdminFailure> {
    let mut messages = 0;
    let deletion = scan_rooms_and_delete(
        node,
        operation,
        "messages",
        |state, after| {
            let (batch, next) = state.scan_user_entries(user, after, DELETION_SCAN_ENTRIES);
            messages += batch.iter().filter(|(_, entry)| entry.what.message().is_some()).count();
            (batch.into_iter().map(|(room, entry)| (room, entry.position)).collect(), next)
        },
        |(ns, room), entries| Command::DeleteEntries { ns, room, entries },
    );
    let entries = deletion.await?;
    Ok(DeletedEntries { entries, messages })
}

async fn delete_reactions_of(node: &Node, operation: &Operation, user: &User) -> Result<usize, AdminFailure> {
    scan_rooms_and_delete(
        node,
        operation,
        "reactions",
        |state, after| state.scan_user_reactions(user, after, DELETION_SCAN_ENTRIES),
        |(ns, room), messages| Command::DeleteReactions { ns, room, messages, user: user.clone() },
    )
    .await
}

/// Returns false if the command has found nothing to delete.
async fn repeat_command_until_done(
    node: &Node,
    operation: &Operation,
    command: &Command,
    progress: impl Fn() -> String,
) -> Result<bool, AdminFailure> {
    let mut last_position = None;
    loop {
        operation.set_progress(progress());
        wait_for_capacity_of_all_nodes(node).await;
        let Some(applied) = commit_step(node, operation, command.clone()).await? else { break };
        last_position = Some(applied.position);
        if applied.reply != Reply::Unfinished {
            break;
        }
    }
    if let Some(position) = last_position {
        wait_for_other_nodes(node, position).await;
    }
    Ok(last_position.is_some())
}

/// Commits one command, and retries while the log is unavailable. Returns `None` if its rows are gone already: they
/// may have been trimmed, or deleted by an attempt that seemed to fail.
async fn commit_step(
    node: &Node,
    operation: &Operation,
    command: Command,
) -> Result<Option<AppliedCommand>, AdminFailure> {
    let deadline = Instant::now() + DELETION_STEP_TIMEOUT;
    loop {
        match propose_and_await_play(node, command.clone()).await {
            Err(failure) if failure.status == StatusCode::NOT_FOUND => return Ok(None),
            Err(failure) if failure.status == StatusCode::SERVICE_UNAVAILABLE && Instant::now() < deadline => {
                operation.set_progress(format!("waiting: {}", failure.message));
                sleep(DELETION_RETRY_DELAY).await;
            }
            outcome => return outcome.map(Some),
        }
    }
}

/// Scans all rooms in batches, and deletes what `find` returns with one command per batch and room. Returns how many
/// positions were found. `what` names them in the progress.
async fn scan_rooms_and_delete(
    node: &Node,
    operation: &Operation,
    what: &str,
    mut find: impl FnMut(
        &Replicated,
        Option<&UserEntryScanCursor>,
    ) -> (Vec<(RoomName, Position)>, Option<UserEntryScanCursor>),
    delete: impl Fn(RoomName, Vec<Position>) -> Command,
) -> Result<usize, AdminFailure> {
    let mut scanned = 0;
    let mut found = 0;
    let mut after = None;
    loop {
        operation.set_progress(format!("deleting {what}: {scanned} scanned, {found} found"));
        let (batch, next) = node.store.read(|state| find(state, after.as_ref()));
        scanned += DELETION_SCAN_ENTRIES;
        found += batch.len();
        let mut by_room: BTreeMap<RoomName, Vec<Position>> = BTreeMap::new();
        for (room, position) in batch {
            by_room.entry(room).or_default().push(position);
        }
        if !by_room.is_empty() {
            wait_for_capacity_of_all_nodes(node).await;
        }
        // Propose the commands together, so that they share a commit.
        let commands = by_room.into_iter().map(|(room, positions)| delete(room, positions));
        try_join_all(commands.map(|command| commit_step(node, operation, command))).await?;
        match next {
            Some(next) => after = Some(next),
            None => return Ok(found),
        }
        yield_now().await;
    }
}
