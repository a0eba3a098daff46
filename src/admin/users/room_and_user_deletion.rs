//! Deletes whole rooms and users. A deletion is split into several commands, so that none blocks the others for long.
//!
//! An interrupted request can be retried: it deletes whatever is left.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::State;
use futures_util::future::join_all;
use http::StatusCode;
use moim_raft::{
    command::{Command, Position, Reply, User},
    internal,
    state::{RoomName, State as Replicated, UserEntryScanCursor},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::task::yield_now;

use super::user_actions;
use crate::{
    admin::{
        common::{
            canonical_names::{parse_canonical_room, parse_canonical_user},
            mutation_helpers::{MutationResponse, propose_and_await_play},
            request_response::{AdminFailure, PathNameExtractor, QueryParams, await_fresh_state},
        },
        peers::removal_barrier::wait_for_other_nodes,
    },
    node::Node,
};

/// Maximum room entries scanned in one read, because a read blocks the applying of commands.
const DELETION_SCAN_ENTRIES: usize = 500;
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
) -> Result<MutationResponse<DeleteRoomResponse>, AdminFailure> {
    let ns = params.served_namespace(&node)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    await_fresh_state(&node).await?;
    let members = node.store.read(|state| state.room(&ns, &room)).map_or(0, |record| record.members);
    repeat_command_until_done(&node, Command::DeleteRoom { ns, room }).await?;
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
) -> Result<MutationResponse<DeleteUserResponse>, AdminFailure> {
    let user = parse_canonical_user(&node, &name)?;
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
    repeat_command_until_done(&node, Command::DeleteUser { user: user.clone() }).await?;

    // The user's sessions have ended on this node, so the user can add no entries without connecting again.
    let DeletedEntries { entries, messages } = delete_entries_of(&node, &user).await?;
    let reactions = delete_reactions_of(&node, &user).await?;

    if sessions + rooms + entries + reactions == 0 && !has_profile_or_mute {
        return Err(AdminFailure::not_found("nothing is stored for this user"));
    }
    Ok(MutationResponse::new(DeleteUserResponse { sessions, rooms, messages, note: DELETED_TEXT_COPIES_NOTE }))
}

struct DeletedEntries {
    /// Messages, joins and leaves.
    entries: usize,
    messages: usize,
}

async fn delete_entries_of(node: &Node, user: &User) -> Result<DeletedEntries, AdminFailure> {
    let mut messages = 0;
    let deletion = scan_rooms_and_delete(
        node,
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

async fn delete_reactions_of(node: &Node, user: &User) -> Result<usize, AdminFailure> {
    scan_rooms_and_delete(
        node,
        |state, after| state.scan_user_reactions(user, after, DELETION_SCAN_ENTRIES),
        |(ns, room), messages| Command::DeleteReactions { ns, room, messages, user: user.clone() },
    )
    .await
}

async fn repeat_command_until_done(node: &Node, command: Command) -> Result<(), AdminFailure> {
    loop {
        let applied = propose_and_await_play(node, command.clone()).await?;
        if applied.reply != Reply::Unfinished {
            wait_for_other_nodes(node, applied.position).await;
            return Ok(());
        }
        yield_now().await;
    }
}

/// Scans all rooms in batches, and deletes what `find` returns with one command per batch and room. Returns how many
/// positions were found.
async fn scan_rooms_and_delete(
    node: &Node,
    mut find: impl FnMut(
        &Replicated,
        Option<&UserEntryScanCursor>,
    ) -> (Vec<(RoomName, Position)>, Option<UserEntryScanCursor>),
    delete: impl Fn(RoomName, Vec<Position>) -> Command,
) -> Result<usize, AdminFailure> {
    let mut found = 0;
    let mut after = None;
    loop {
        let (batch, next) = node.store.read(|state| find(state, after.as_ref()));
        found += batch.len();
        let mut by_room: BTreeMap<RoomName, Vec<Position>> = BTreeMap::new();
        for (room, position) in batch {
            by_room.entry(room).or_default().push(position);
        }
        // Propose the commands together, so that they share a commit.
        let commands =
            by_room.into_iter().map(|(room, positions)| propose_and_await_play(node, delete(room, positions)));
        for outcome in join_all(commands).await {
            // A 404 is fine: the entries may have been trimmed in the meantime.
            if let Err(failure) = outcome
                && failure.status != StatusCode::NOT_FOUND
            {
                return Err(failure);
            }
        }
        match next {
            Some(next) => after = Some(next),
            None => return Ok(found),
        }
        yield_now().await;
    }
}
