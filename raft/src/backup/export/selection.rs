//! Decides which records go into an export.
//!
//! - An export of a namespace or room includes its members' bans, and that of a conversation the blocks between its
//!   users. The import decides which of them apply to its cluster.
//! - A user's export contains their conversations, but from other rooms only what they did themselves. Their right to
//!   read those rooms depends on a token, which the state does not know.
//! - An operator can edit a message after its author has lost access. The state does not record who made an edit, so a
//!   user's export withholds the content unless the user still had access at the time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    command::{
        ExportRecord, ExportedMessage, ExportedRoom, Namespace, Position, Room, RoomItem, Stamp, User, UserItem,
    },
    error::Result,
    state::RoomName,
};

/// The part of a chat to export. A field that is `None` does not restrict it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportSelection {
    pub ns: Option<Namespace>,
    pub room: Option<Room>,
    pub user: Option<User>,
}

/// Forwards the selected records to `write`, and drops the rest. The caller adds the bans and then the memberships,
/// and afterwards pushes the rooms, the user items and the bans, in that order.
pub struct RecordFilter<'a> {
    selection: &'a ExportSelection,
    write: &'a mut dyn FnMut(ExportRecord) -> Result<()>,
    /// The users whose ban could be exported. `selected_bans` is the subset whose ban will be.
    banned_users: BTreeSet<User>,
    selected_bans: BTreeSet<User>,
    /// For each room, the last position where the selected user is known to have had access.
    access_ends: BTreeMap<RoomName, Position>,
    /// The last room that began. If the selection names a room, this is still that room when user items arrive.
    room: Option<CurrentRoom>,
    pub withheld_messages: u64,
}

struct CurrentRoom {
    name: RoomName,
    /// The room's header record, until it is written. It is omitted if nothing in the room is selected.
    pending_header: Option<Box<ExportedRoom>>,
    /// Empty unless the room is a conversation.
    conversation_users: Vec<User>,
    /// If set, only this user's messages and reactions are selected.
    only_author: Option<User>,
}

impl<'a> RecordFilter<'a> {
    pub fn new(selection: &'a ExportSelection, write: &'a mut dyn FnMut(ExportRecord) -> Result<()>) -> Self {
        Self {
            selection,
            write,
            banned_users: BTreeSet::new(),
            selected_bans: BTreeSet::new(),
            access_ends: BTreeMap::new(),
            room: None,
            withheld_messages: 0,
        }
    }

    pub fn add_banned_user(&mut self, user: User) {
        if !selects(&self.selection.user, &user) {
            return;
        }
        // The export of a namespace or room selects a ban only later, if the user turns out to be a member.
        let needs_membership = self.selection.ns.is_some() && self.selection.user.is_none();
        if !needs_membership {
            self.selected_bans.insert(user.clone());
        }
        self.banned_users.insert(user);
    }

    pub fn add_current_membership(&mut self, user: &User, room: RoomName) {
        self.record_access_end(user, room, Position(u64::MAX));
    }

    pub fn add_former_membership(&mut self, user: &User, room: RoomName, left: Position) {
        self.record_access_end(user, room, left);
    }

    /// A banned user has no access, whatever their memberships.
    fn record_access_end(&mut self, user: &User, room: RoomName, end: Position) {
        if self.selection.user.as_ref() == Some(user) && !self.banned_users.contains(user) {
            self.access_ends.insert(room, end);
        }
    }

    pub fn selects_room(&self, ns: &Namespace, room: &Room) -> bool {
        selects(&self.selection.ns, ns) && selects(&self.selection.room, room)
    }

    pub fn begin_room(&mut self, ns: &Namespace, room: &Room, mut header: ExportedRoom) {
        let conversation_users =
            header.conversation.as_ref().map_or(Vec::new(), |conversation| conversation.users.clone());
        conversation_users.iter().for_each(|user| self.select_ban_if_any(user));
        let may_read_all = |user: &User| conversation_users.contains(user) && !self.banned_users.contains(user);
        let only_author = self.selection.user.clone().filter(|user| !may_read_all(user));
        if only_author.is_some() {
            // The user may not be allowed to read the rest of the header, such as the room's data.
            header = ExportedRoom { conversation: header.conversation, ..ExportedRoom::default() };
        }
        let name = (ns.clone(), room.clone());
        self.room = Some(CurrentRoom { name, pending_header: Some(header.into()), conversation_users, only_author });
    }

    /// Writes the current room's header if it has data but none of its items were selected.
    pub fn end_room(&mut self) -> Result<()> {
        let pending_header = self.room.as_ref().and_then(|room| room.pending_header.as_ref());
        if pending_header.is_some_and(|header| header.data.is_some()) { self.write_pending_header() } else { Ok(()) }
    }

    pub fn push_message(&mut self, mut message: ExportedMessage, last_edit: Position) -> Result<()> {
        let Some(CurrentRoom { name, only_author: Some(user), conversation_users, .. }) = &self.room else {
            return self.write_in_room(RoomItem::Message(message));
        };
        // Skip a conversation between two other users, even though an operator may have posted there under this name.
        if !conversation_users.is_empty() && !conversation_users.contains(user) {
            return Ok(());
        }
        let user = user.clone();
        keep_only_reactions_by(&user, &mut message);
        if message.user == user {
            let has_edit_after_access = last_edit > self.access_ends.get(name).copied().unwrap_or_default();
            if has_edit_after_access {
                message.withhold_content();
                self.withheld_messages += 1;
            }
            return self.write_in_room(RoomItem::Message(message));
        }
        // Of someone else's message, only the user's reactions are exported.
        message.reactions.into_iter().try_for_each(|reaction| {
            let reaction = RoomItem::Reaction { message: message.id, user: user.clone(), emoji: reaction.emoji };
            self.write_in_room(reaction)
        })
    }

    /// Accepts any item except a message.
    pub fn push_room_item(&mut self, item: RoomItem) -> Result<()> {
        let is_selected = match &item {
            RoomItem::Member { user, .. } => {
                self.select_ban_if_any(user);
                selects(&self.selection.user, user)
            }
            RoomItem::Mute(user, _) => selects(&self.selection.user, user),
            _ => self.selection.user.is_none(),
        };
        if is_selected { self.write_in_room(item) } else { Ok(()) }
    }

    pub fn push_user_item(&mut self, ns: &Namespace, user: &User, item: UserItem) -> Result<()> {
        let is_in_conversation = |user| self.room.as_ref().is_some_and(|room| room.conversation_users.contains(user));
        let concerns_room = |selected: &Room| match &item {
            UserItem::Grant(room) | UserItem::ReadMark { room, .. } => room == selected,
            UserItem::Block(other) => is_in_conversation(user) && is_in_conversation(other),
            UserItem::Profile { .. } | UserItem::OperatorProfile(_) => false,
        };
        let is_selected = selects(&self.selection.ns, ns)
            && selects(&self.selection.user, user)
            && self.selection.room.as_ref().is_none_or(concerns_room);
        if is_selected {
            (self.write)(ExportRecord::OfUser { ns: ns.clone(), user: user.clone(), item })
        } else {
            Ok(())
        }
    }

    pub fn push_ban(&mut self, user: User, until: Option<Stamp>, reason: String) -> Result<()> {
        let is_selected = self.selected_bans.contains(&user);
        if is_selected { (self.write)(ExportRecord::Ban { user, until, reason }) } else { Ok(()) }
    }

    fn select_ban_if_any(&mut self, user: &User) {
        if self.banned_users.contains(user) {
            self.selected_bans.insert(user.clone());
        }
    }

    fn write_in_room(&mut self, item: RoomItem) -> Result<()> {
        self.write_pending_header()?;
        let Some(CurrentRoom { name: (ns, room), .. }) = &self.room else { return Ok(()) };
        (self.write)(ExportRecord::InRoom { ns: ns.clone(), room: room.clone(), item })
    }

    fn write_pending_header(&mut self) -> Result<()> {
        let Some(CurrentRoom { name: (ns, room), pending_header, .. }) = &mut self.room else { return Ok(()) };
        let Some(about) = pending_header.take() else { return Ok(()) };
        (self.write)(ExportRecord::Room { ns: ns.clone(), room: room.clone(), about })
    }
}

fn keep_only_reactions_by(user: &User, message: &mut ExportedMessage) {
    message.reactions.retain(|reaction| reaction.users.contains(user));
    for reaction in &mut message.reactions {
        reaction.count = 1;
        reaction.users = vec![user.clone()];
    }
}

fn selects<T: PartialEq>(selected: &Option<T>, name: &T) -> bool {
    selected.as_ref().is_none_or(|selected| selected == name)
}
