//! Queries for one user's rooms and blocks. An unknown user has empty lists.

use moim_raft::command::{Room, User};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::task::yield_now;

use crate::admin::common::{
    canonical_names::parse_canonical_user_in,
    request_response::{AdminReadRequest, AdminReadResult, PathNameExtractor},
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UserRooms")]
pub struct UserRoomList {
    rooms: Vec<UserRoom>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Room>,
}

#[derive(Serialize, JsonSchema)]
struct UserRoom {
    room: Room,
    /// The users of a direct conversation. Omitted for other rooms.
    #[serde(skip_serializing_if = "Option::is_none")]
    direct: Option<Vec<User>>,
    /// Id of the newest message.
    last: Option<String>,
    /// Id of the last message that the user has read.
    read: Option<String>,
    /// Number of unread messages, up to 100.
    unread: usize,
}

/// `GET /v1/users/{user}/rooms?ns=&limit=&after=`: sorted by name. Each room is a separate read, so that commands can
/// be applied in between.
pub async fn list_rooms_of_user(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<UserRoomList> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let user = parse_canonical_user_in(&read.node, &ns, &name)?;
    let after = read.params.parse_name("after", |text| Room::new(text))?;
    let mut names = read.read_state(|state| state.rooms_of_user(&ns, &user));
    names.data.retain(|room| after.as_ref().is_none_or(|after| room > after));
    let mut rooms = Vec::new();
    for room in names.data.iter().take(limit) {
        rooms.push(read.node.store.read(|state| UserRoom {
            room: room.clone(),
            direct: state.conversation(&ns, room).map(|conversation| conversation.users),
            last: state.newest_message(&ns, room).map(|id| id.to_string()),
            read: state.read_mark(&ns, &user, room).map(|id| id.to_string()),
            unread: state.unread_count(&ns, &user, room),
        }));
        yield_now().await;
    }
    Ok(names.map(|names| UserRoomList { rooms, next: (names.len() > limit).then(|| names[limit - 1].clone()) }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Blocks")]
pub struct BlockList {
    users: Vec<String>,
}

/// `GET /v1/users/{user}/blocks?ns=`
pub async fn list_blocks(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<BlockList> {
    let ns = read.ns()?;
    let user = parse_canonical_user_in(&read.node, &ns, &name)?;
    let blocked = read.read_state(|state| state.blocked_users(&ns, &user).names().map(str::to_owned).collect());
    Ok(blocked.map(|users| BlockList { users }))
}
