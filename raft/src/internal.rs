//! Internal interface for the `moim` server. **It may change in any release**, so other programs must not use it.
//!
//! Make a new item that only the server needs `pub(crate)`, or put it in a private module, and export it here. Wrap a
//! method in a function of the same name, because a public method would become part of its type's API.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures_util::{
    FutureExt,
    future::{BoxFuture, LocalBoxFuture},
};
use tokio::net::TcpListener;

use crate::{
    Feeds, NodeId, Result, Store, StoreConfig,
    backup::{Backup, ExportSelection, ExportSource, SurvivingNode},
    command::{EntryHead, ExportRecord, MessageChange, Mute, Namespace, Position, Room, Sid, TokenTimes, User},
    raft::Peer,
    resolver,
    state::{Deploy, Node, State},
};
pub use crate::{
    command::{
        availability::Availability,
        limit_schedule::{LimitKey, LimitSchedule, LimitSettings, PendingFall},
    },
    disk::identity::owner::{Owner, intended_owner},
    shell::shell_quote,
    state::{namespace_counts::Counted, room::hidden_history::WHOLE_HISTORY},
    store::open::StoreOptions,
    store_thread::build_store_runtime,
};

pub fn open_with_options(
    config: StoreConfig,
    options: StoreOptions,
    listener: TcpListener,
) -> BoxFuture<'static, Result<(Store, Feeds)>> {
    Store::open_with_options(config, options, listener)
}

pub fn own_peer(store: &Store) -> &Peer {
    store.own_peer()
}

pub fn declare_leaving(store: &Store) -> BoxFuture<'_, ()> {
    store.declare_leaving()
}

pub fn wait_for_vote_transfer(store: &Store) -> BoxFuture<'_, ()> {
    store.wait_for_vote_transfer()
}

pub fn is_vote_transfer_pending(store: &Store) -> bool {
    store.is_vote_transfer_pending()
}

pub fn no_vote_reason(store: &Store) -> Option<String> {
    store.no_vote_reason()
}

pub fn is_on_probation(store: &Store) -> bool {
    store.is_on_probation()
}

pub fn member_nodes(store: &Store) -> Vec<Node> {
    store.member_nodes()
}

pub fn is_leaving(store: &Store, node: NodeId) -> bool {
    store.is_leaving(node)
}

pub fn is_link_one_way(store: &Store, node: NodeId) -> bool {
    store.is_link_one_way(node)
}

pub fn forgotten_nodes(store: &Store, limit: usize) -> Vec<Node> {
    store.forgotten_nodes(limit)
}

pub fn live_nodes(state: &State) -> Vec<Node> {
    state.live_nodes()
}

pub fn uncounted_nodes(state: &State, deploy: &Deploy) -> BTreeSet<NodeId> {
    state.uncounted_nodes(deploy)
}

/// The age of the oldest item of the feed, for a player that has completely played the first `played_items`.
pub fn feed_age(store: &Store, played_items: u64) -> Duration {
    store.feed_age(played_items)
}

pub fn limits_at_start(store: &Store) -> Option<&LimitSchedule> {
    store.limits_at_start()
}

pub fn limit_schedule(state: &State) -> LimitSchedule {
    state.limit_schedule()
}

pub fn declared_settings(state: &State, node: NodeId) -> Option<LimitSettings> {
    state.declared_settings(node)
}

pub async fn prepare_online_count(store: &Store, ns: &Namespace, room: &Room) {
    store.prepare_online_count(ns, room).await;
}

/// Only the first count of a large namespace reads its rows, in steps that each lock the state only briefly.
pub async fn count_in_namespace(store: &Store, ns: &Namespace, counted: Counted) -> usize {
    loop {
        if let Some(count) = store.read(|state| state.advance_namespace_count(ns, counted)) {
            return count;
        }
        tokio::task::yield_now().await;
    }
}

pub fn count_online_members(state: &State, ns: &Namespace, room: &Room) -> usize {
    state.count_online_members(ns, room)
}

pub fn cached_newest_message(state: &State, ns: &Namespace, room: &Room) -> Option<EntryHead> {
    state.cached_newest_message(ns, room)
}

pub fn cached_unread_count(state: &State, ns: &Namespace, user: &User, room: &Room) -> usize {
    state.cached_unread_count(ns, user, room)
}

pub fn mute(state: &State, ns: &Namespace, room: &Room, user: &User) -> Option<Mute> {
    state.mute(ns, room, user)
}

pub fn mutes_after(
    state: &State,
    ns: &Namespace,
    room: &Room,
    after: Option<&User>,
) -> impl Iterator<Item = (User, Mute)> {
    state.mutes_after(ns, room, after)
}

pub fn muted_rooms(state: &State, ns: &Namespace, user: &User, limit: usize) -> Vec<Room> {
    state.muted_rooms(ns, user, limit)
}

pub fn history_hidden_since(state: &State, ns: &Namespace, room: &Room) -> Option<Position> {
    state.history_hidden_since(ns, room)
}

pub fn history_floor(state: &State, ns: &Namespace, room: &Room, user: &User, sid: &Sid) -> Position {
    state.history_floor(ns, room, user, sid)
}

pub fn changed_message(change: &MessageChange) -> Position {
    change.message_id()
}

pub fn operator_profile(state: &State, ns: &Namespace, user: &User) -> Option<String> {
    state.operator_profile(ns, user)
}

pub fn needs_profile_from_token(
    state: &State,
    ns: &Namespace,
    user: &User,
    info: &str,
    token: TokenTimes,
    is_recovery: bool,
) -> bool {
    state.needs_profile_from_token(ns, user, info, token, is_recovery)
}

pub fn has_level_21_records(source: &ExportSource) -> Result<bool> {
    source.has_level_21_records()
}

pub fn backup_snapshot_bytes(store: &Store) -> Option<u64> {
    store.backup_snapshot_bytes()
}

pub fn backup_size_bytes(backup: &Backup) -> u64 {
    backup.size_bytes()
}

pub fn backup_read_offset(backup: &Backup) -> u64 {
    backup.read_offset()
}

pub fn export_read_bytes(source: &ExportSource) -> u64 {
    source.read_bytes()
}

pub fn is_import_incomplete(state: &State, ns: &Namespace, room: &Room) -> bool {
    state.is_import_incomplete(ns, room)
}

pub fn write_records(
    source: &ExportSource,
    selection: &ExportSelection,
    write: &mut dyn FnMut(ExportRecord) -> Result<()>,
) -> Result<u64> {
    source.write_records(selection, write)
}

pub fn check_no_learner_has_leader(node: &SurvivingNode) -> LocalBoxFuture<'_, Result<()>> {
    node.check_no_learner_has_leader().boxed_local()
}

/// The IP addresses of `HOST:PORT`; none if it has no port or cannot be resolved.
pub async fn resolve_all(address: &str) -> Vec<IpAddr> {
    let Ok((host, _)) = resolver::host_and_port(address) else { return Vec::new() };
    host.current_addresses().await
}
