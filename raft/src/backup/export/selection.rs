//! Decides which records go into an export.
//!
//! - An export of a namespace or room includes its members' bans, and that of a conversation the blocks between its
//!   users. The import decides which of them apply to its cluster.
//! - A user's export contains their conversations, but from other rooms only what they did themselves. Their right to
//!   read those rooms depends on a token, which the state does not know.
//! - An operator can edit a message after its author has lost access. The state does not record who made an edit, so a
//!   user's export withholds the content unless the user still had access at the time.

use std::collections::BTreeMap;

use crate::{
    command::{
        ExportRecord, ExportedMessage, ExportedRoom, Namespace, Position, Room, RoomItem, Stamp, User, UserItem,
    },
    error::Result,
    state::RoomName,
};

/// The part of a chat to export. `None` selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportSelection {
    pub ns: Option<Namespace>,
    pub room: Option<Room>,
    pub user: Option<User>,
}

/// Forwards the selected records to `write`, and drops the rest.
pub struct RecordFilter<'a> {
    selection: &'a ExportSelection,
    write: &'a mut dyn FnMut(ExportRecord) -> Result<()>,
    /// Banned users, and whether each one's ban is selected.
    bans: BTreeMap<User, bool>,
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
    conversation_users: Vec<User>,
    /// If set, only this user's messages and reactions are selected.
    only_author: Option<User>,
}

impl<'a> RecordFilter<'a> {
    pub fn new(selection: &'a ExportSelection, write: &'a mut dyn FnMut(ExportRecord) -> Result<()>) -> Self {
        Self { selection, write, bans: BTreeMap::new(), access_ends: BTreeMap::new(), room: None, withheld_messages: 0 }
    }

    pub fn add_banned_user(&mut self, user: User) {
        if selects(&self.selection.user, &user) {
            // For a namespace or room, `select_ban` picks the ban later if the user turns out to be a member.
            let is_selected = self.selection.user.is_some() || self.selection.ns.is_none();
            self.bans.insert(user, is_selected);
        }
    }

    /// Records a membership, and in `left` its end. Call this after adding all bans, since a banned user has no access.
    pub fn add_membership(&mut self, user: &User, room: RoomName, left: Option<Position>) {
        if self.selection.user.as_ref() == Some(user) && !self.bans.contains_key(user) {
            self.access_ends.insert(room, left.unwrap_or(Position(u64::MAX)));
        }
    }

    pub fn selects_room(&self, ns: &Namespace, room: &Room) -> bool {
        selects(&self.selection.ns, ns) && selects(&self.selection.room, room)
    }

    pub fn begin_room(&mut self, ns: &Namespace, room: &Room, about: ExportedRoom) {
        let conversation_users =
            about.conversation.as_ref().map_or(Vec::new(), |conversation| conversation.users.clone());
        conversation_users.iter().for_each(|user| self.select_ban(user));
        let may_read_all = |user: &User| conversation_users.contains(user) && !self.bans.contains_key(user);
        let only_author = self.selection.user.clone().filter(|user| !may_read_all(user));
        let about = match only_author {
            Some(_) => ExportedRoom { conversation: about.conversation, ..ExportedRoom::default() },
            None => about,
        };
        let name = (ns.clone(), room.clone());
        self.room = Some(CurrentRoom { name, pending_header: Some(about.into()), conversation_users, only_author });
    }

    /// Writes the current room's header if it has data but none of its items were selected.
    pub fn end_room(&mut self) -> Result<()> {
        let pending_header = self.room.as_ref().and_then(|room| room.pending_header.as_ref());
        if pending_header.is_some_and(|about| about.data.is_some()) { self.write_in_room(None) } else { Ok(()) }
    }

    pub fn push_message(&mut self, mut message: ExportedMessage, last_edit: Position) -> Result<()> {
        let Some(CurrentRoom { name, only_author: Some(user), conversation_users, .. }) = &self.room else {
            return self.write_in_room(Some(RoomItem::Message(message)));
        };
        // Skip a conversation between two other users, even though an operator may have posted there under this name.
        if !conversation_users.is_empty() && !conversation_users.contains(user) {
            return Ok(());
        }
        let user = user.clone();
        message.reactions.retain(|reaction| reaction.users.contains(&user));
        for reaction in &mut message.reactions {
            reaction.count = 1;
            reaction.users = vec![user.clone()];
        }
        if message.user == user {
            let access_end = self.access_ends.get(name).copied().unwrap_or_default();
            if last_edit > access_end {
                message.withhold_content();
                self.withheld_messages += 1;
            }
            return self.write_in_room(Some(RoomItem::Message(message)));
        }
        // Of someone else's message, only the user's reactions are exported.
        message.reactions.into_iter().try_for_each(|reaction| {
            let reaction = RoomItem::Reaction { message: message.id, user: user.clone(), emoji: reaction.emoji };
            self.write_in_room(Some(reaction))
        })
    }

    /// Accepts any item except a message.
    pub fn push_room_item(&mut self, item: RoomItem) -> Result<()> {
        let is_selected = match &item {
            RoomItem::Member { user, .. } => {
                self.select_ban(user);
                selects(&self.selection.user, user)
            }
            _ => self.selection.user.is_none(),
        };
        if is_selected { self.write_in_room(Some(item)) } else { Ok(()) }
    }

    pub fn push_user_item(&mut self, ns: &Namespace, user: &User, item: UserItem) -> Result<()> {
        let is_in_conversation = |user| self.room.as_ref().is_some_and(|room| room.conversation_users.contains(user));
        let concerns_room = |selected: &Room| match &item {
            UserItem::Grant(room) | UserItem::ReadMark { room, .. } => room == selected,
            UserItem::Block(other) => is_in_conversation(user) && is_in_conversation(other),
            UserItem::Profile { .. } => false,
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
        let is_selected = self.bans.get(&user) == Some(&true);
        if is_selected { (self.write)(ExportRecord::Ban { user, until, reason }) } else { Ok(()) }
    }

    fn select_ban(&mut self, user: &User) {
        if let Some(is_selected) = self.bans.get_mut(user) {
            *is_selected = true;
        }
    }

    /// Writes the current room's header record if it is still pending, and then the item.
    fn write_in_room(&mut self, item: Option<RoomItem>) -> Result<()> {
        let Some(CurrentRoom { name: (ns, room), pending_header, .. }) = &mut self.room else { return Ok(()) };
        let header =
            pending_header.take().map(|about| ExportRecord::Room { ns: ns.clone(), room: room.clone(), about });
        let item = item.map(|item| ExportRecord::InRoom { ns: ns.clone(), room: room.clone(), item });
        header.into_iter().chain(item).try_for_each(&mut *self.write)
    }
}

fn selects<T: PartialEq>(selected: &Option<T>, name: &T) -> bool {
    selected.as_ref().is_none_or(|selected| selected == name)
}
