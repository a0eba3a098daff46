//! The admin API's requests about workers' sockets, and their paginated responses.
//!
//! Each node knows only its own sockets, so the admin API sends an [`OperatorRequest`] to every node. For a list, each
//! returns one sorted [`Page`], and [`Page::merge`] combines them.
//!
//! Nodes send these types to each other as JSON, so a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};

use moim_raft::command::{Broadcast, Generation, Namespace, Sid};
use serde::{Deserialize, Serialize};

use super::message::SELECTS_BY_SID;

/// A page ends early at this size, because an application may give its rooms very long names.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Prefixes the JSON of a room that is not a string in the application, such as a number. See `npm/common/rooms.js`.
const JSON_ROOM_MARK: char = '\0';

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OperatorRequest {
    /// Returns a page of socket counts, by namespace and room. The count without a room is the namespace's.
    Census { after: Option<(String, Option<String>)>, limit: usize },
    /// Returns a page of socket counts, by room.
    Rooms { ns: Namespace, prefix: String, after: Option<String>, limit: usize },
    /// Returns a page of `(room, sid)` keys.
    Memberships { ns: Namespace, after: Option<(String, String)>, limit: usize },
    /// Returns a page of [`SocketReport`]s, by sid.
    Sockets { filter: SocketFilter, with_rooms: bool, after: Option<String>, limit: usize },
    /// Returns the number of sockets that got the event.
    Emit(WorkerEmit),
    /// Returns the number of sockets that would get the event.
    CountReceivers(WorkerEmit),
    /// Returns the number of sockets that were disconnected.
    Disconnect { sid: Sid, reconnect: bool },
}

impl OperatorRequest {
    /// `None` if the request can concern any namespace.
    pub fn namespace(&self) -> Option<&Namespace> {
        match self {
            Self::Rooms { ns, .. } | Self::Memberships { ns, .. } => Some(ns),
            Self::Emit(emit) | Self::CountReceivers(emit) => Some(&emit.ns),
            Self::Sockets { filter, .. } => filter.ns.as_ref(),
            Self::Census { .. } | Self::Disconnect { .. } => None,
        }
    }
}

/// Selects the sockets that meet all given conditions.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SocketFilter {
    pub ns: Option<Namespace>,
    pub room: Option<String>,
    pub sid: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct WorkerEmit {
    pub ns: Namespace,
    /// `None` means the whole namespace.
    pub to: Option<Recipients>,
    pub except: Recipients,
    /// The event's name and arguments, as a JSON array.
    pub json: String,
    pub volatile: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Recipients {
    pub rooms: Vec<String>,
    pub sids: Vec<String>,
}

impl WorkerEmit {
    pub fn to_broadcast(&self) -> Broadcast {
        let names = |Recipients { rooms, sids }: &Recipients| -> Vec<String> {
            rooms.iter().flat_map(|room| stored_names(room)).chain(sids.iter().cloned()).collect()
        };
        let names_only_sids = self.to.as_ref().is_some_and(|to| to.rooms.is_empty());
        let marker = names_only_sids.then(|| SELECTS_BY_SID.to_owned());
        Broadcast {
            rooms: self.to.as_ref().map(names).unwrap_or_default(),
            except: marker.into_iter().chain(names(&self.except)).collect(),
            json: self.json.clone(),
            attachments: Vec::new(),
        }
    }
}

/// A connected socket, as its node reports it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SocketReport {
    pub ns: Namespace,
    pub node: String,
    /// `None` while the socket waits for a worker.
    pub worker: Option<String>,
    /// `None` without recovery.
    pub generation: Option<Generation>,
    /// `None` while the connection is being resumed after an upgrade in place.
    pub is_websocket: Option<bool>,
    pub rooms: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Page<K, V> {
    pub rows: Vec<(K, V)>,
    /// The cursor to pass as `after` for the next page, if there is one.
    pub next: Option<K>,
    /// Number of rows in the whole list. Only lists of sockets count them.
    pub total: usize,
}

impl<K: Ord + Clone, V> Page<K, V> {
    /// Takes the first rows of a sorted list, up to `limit` and [`PAGE_BYTES_MAX`].
    pub fn first_of(sorted: impl IntoIterator<Item = (K, V)>, limit: usize, size: impl Fn(&K, &V) -> usize) -> Self {
        let mut rows: Vec<(K, V)> = Vec::new();
        let mut bytes = 0;
        for (key, value) in sorted {
            if rows.len() >= limit || bytes >= PAGE_BYTES_MAX {
                return Self { next: rows.last().map(|(last, _)| last.clone()), rows, total: 0 };
            }
            bytes += size(&key, &value);
            rows.push((key, value));
        }
        Self { rows, next: None, total: 0 }
    }

    /// Merges pages that start after the same key. `combine` folds rows with equal keys, in page order.
    ///
    /// The result ends at the smallest `next` of any page, because that node's later rows are not known yet.
    pub fn merge(pages: Vec<Self>, limit: usize, combine: impl Fn(&mut V, V)) -> Self {
        let known_until = pages.iter().filter_map(|page| page.next.clone()).min();
        let total = pages.iter().map(|page| page.total).sum();
        let mut merged = BTreeMap::new();
        for (key, value) in pages.into_iter().flat_map(|page| page.rows) {
            match merged.get_mut(&key) {
                Some(earlier) => combine(earlier, value),
                None => {
                    let is_known = known_until.as_ref().is_none_or(|last| key <= *last);
                    if is_known {
                        merged.insert(key, value);
                    }
                }
            }
        }
        let ignore_size = |_: &K, _: &V| 0;
        let Self { rows, next, .. } = Self::first_of(merged, limit, ignore_size);
        Self { rows, next: next.or(known_until), total }
    }

    pub fn map<U>(self, change: impl Fn(&K, V) -> U) -> Page<K, U> {
        let rows = self.rows.into_iter().map(|(key, value)| {
            let value = change(&key, value);
            (key, value)
        });
        Page { rows: rows.collect(), next: self.next, total: self.total }
    }
}

/// Returns the `limit + 1` smallest keys greater than `after`; the extra one shows that the list continues. Values with
/// equal keys are combined. Memory use does not grow with the number of rows.
pub(super) fn smallest_keys<K: Ord, V>(
    rows: impl Iterator<Item = (K, V)>,
    after: Option<K>,
    limit: usize,
    combine: impl Fn(&mut V, V),
) -> BTreeMap<K, V> {
    let capacity = limit.saturating_add(1);
    let mut smallest = BTreeMap::new();
    for (key, value) in rows.filter(|(key, _)| after.as_ref().is_none_or(|after| key > after)) {
        let is_full = smallest.len() >= capacity;
        if is_full && smallest.last_key_value().is_some_and(|(largest, _)| key > *largest) {
            continue;
        }
        match smallest.get_mut(&key) {
            Some(earlier) => combine(earlier, value),
            None => _ = smallest.insert(key, value),
        }
        if smallest.len() > capacity {
            smallest.pop_last();
        }
    }
    smallest
}

/// A socket's rooms as operators see them: without the room named after its sid, and with `7` and `"7"` as one room.
pub(crate) fn listed_rooms<'a>(stored: &'a BTreeSet<String>, sid: &'a str) -> impl Iterator<Item = &'a str> {
    stored.iter().filter(move |name| *name != sid).filter_map(|name| {
        let Some(json) = name.strip_prefix(JSON_ROOM_MARK) else { return Some(name.as_str()) };
        let is_also_stored_as_string = stored.contains(json.trim_matches('"'));
        (!is_also_stored_as_string).then_some(json)
    })
}

/// The stored names that an operator's room name can mean: a string, or JSON such as a number.
pub(super) fn stored_names(room: &str) -> [String; 2] {
    [room.to_owned(), format!("{JSON_ROOM_MARK}{room}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(sum: &mut usize, more: usize) {
        *sum += more;
    }

    #[test]
    fn pages_of_several_nodes_list_each_key_once_with_its_whole_count() {
        let nodes: [&[u32]; 4] = [&[9, 1, 2, 3, 2, 4], &[9, 7, 2], &[], &[8, 8, 5, 9]];
        // A size of half a page makes one node's pages end early.
        let size = |key: &u32, _: &usize| if *key < 4 { PAGE_BYTES_MAX / 2 } else { 0 };
        for limit in 1..10 {
            let mut listed = Vec::new();
            let mut after = None;
            loop {
                let page_of = |keys: &[u32]| {
                    Page::first_of(smallest_keys(keys.iter().map(|key| (*key, 1)), after, limit, add), limit, size)
                };
                let page = Page::merge(nodes.map(page_of).into(), limit, add);
                assert!((1..=limit).contains(&page.rows.len()));
                listed.extend(page.rows);
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(listed, [(1, 1), (2, 3), (3, 1), (4, 1), (5, 1), (7, 1), (8, 2), (9, 3)], "limit {limit}");
        }
    }

    #[test]
    fn page_of_large_rows_ends_early() {
        let page = Page::first_of((1..9).map(|key| (key, ())), 5, |_, ()| PAGE_BYTES_MAX / 2);
        assert_eq!((page.rows.len(), page.next), (2, Some(2)));
    }
}
