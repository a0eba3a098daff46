//! Indexes a moim export before it is imported, collecting what is known only after reading whole rooms: each room's
//! digest, duplicate rooms, and the most rooms that any user is in.

use std::io;

use moim_raft::{
    codec,
    command::{ExportRecord, Namespace, RoomItem, User},
    state::RoomName,
};
use sha2::{Digest, Sha256};

use crate::cli::data::import::{SORT_BUFFER_BYTES, bad_lines::BadLines, external_sort::ExternalSort};

/// Upper bound on the memory for two names and a line number.
const SORTED_ITEM_BYTES: usize = 400;

pub struct RoomIndex {
    /// Each room's first line number and digest, in file order.
    digests: Vec<(u64, u64)>,
    /// The most rooms that any one user is a member of, excluding direct conversations.
    pub rooms_per_user: u64,
}

impl RoomIndex {
    /// Returns the digest of the room that starts at `line`. The cluster uses it to recognize a repeated import.
    pub fn digest_at(&self, line: u64) -> Option<u64> {
        let index = self.digests.binary_search_by_key(&line, |(first_line, _)| *first_line).ok()?;
        let (_, digest) = self.digests[index];
        Some(digest)
    }
}

pub struct RoomIndexer {
    digests: Vec<(u64, u64)>,
    /// The first line of the current room, and the hash of its records so far.
    current: Option<(u64, Sha256)>,
    is_in_conversation: bool,
    rooms: ExternalSort<(RoomName, u64)>,
    members: ExternalSort<(Namespace, User)>,
}

impl RoomIndexer {
    pub fn new() -> Self {
        let rooms = ExternalSort::new(SORT_BUFFER_BYTES);
        let members = ExternalSort::new(SORT_BUFFER_BYTES);
        Self { digests: Vec::new(), current: None, is_in_conversation: false, rooms, members }
    }

    pub fn add(&mut self, line: u64, record: &ExportRecord) -> io::Result<()> {
        match record {
            ExportRecord::Room { ns, room, about } => {
                self.end_room();
                self.current = Some((line, Sha256::new()));
                self.is_in_conversation = about.conversation.is_some();
                self.rooms.push(SORTED_ITEM_BYTES, ((ns.clone(), room.clone()), line))?;
            }
            ExportRecord::InRoom { ns, item: RoomItem::Member { user, .. }, .. } if !self.is_in_conversation => {
                self.members.push(SORTED_ITEM_BYTES, (ns.clone(), user.clone()))?;
            }
            ExportRecord::InRoom { .. } => {}
            ExportRecord::OfUser { .. } | ExportRecord::Ban { .. } => self.end_room(),
        }
        // Hash the log encoding, which depends on neither the version nor the order of a line's fields.
        if let Some((_, hash)) = &mut self.current {
            hash.update(codec::body(record)?);
        }
        Ok(())
    }

    fn end_room(&mut self) {
        if let Some((line, hash)) = self.current.take() {
            // Keep six bytes, which a JSON number represents exactly.
            let digest = hash.finalize()[..6].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte));
            self.digests.push((line, digest));
        }
    }

    /// Completes the index, and reports each room that appears twice, as can happen after a rename.
    pub fn finish(mut self, bad_lines: &mut BadLines) -> io::Result<RoomIndex> {
        self.end_room();

        let mut previous = None;
        for room in self.rooms.into_sorted()? {
            let (name, line) = room?;
            if previous.as_ref() == Some(&name) && !bad_lines.are_too_many() {
                bad_lines.report(format_args!("line {line}"), "this room is in the file twice; rename it".to_owned());
            }
            previous = Some(name);
        }

        let mut previous = None;
        let mut run_length = 0;
        let mut rooms_per_user = 0;
        for member in self.members.into_sorted()? {
            let member = Some(member?);
            run_length = if member == previous { run_length + 1 } else { 1 };
            rooms_per_user = rooms_per_user.max(run_length);
            previous = member;
        }
        Ok(RoomIndex { digests: self.digests, rooms_per_user })
    }
}
