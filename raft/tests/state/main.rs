//! Tests of the state machine, both in memory and with its checkpoints and snapshots on disk.

mod disk_state_fixture;
#[path = "../common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../common/script_directory.rs"]
mod script_directory;
mod script_runner;
#[path = "../common/session_status.rs"]
mod session_status;
#[path = "../common/temp_directory.rs"]
mod temp_directory;
#[path = "../common/nightly_test_sizes.rs"]
mod test_size;

mod golden_scripts;
mod invariants;
mod model;
mod openraft_suite;
mod sled_file_damage;
mod sled_leaf_churn;
mod sled_memory_use;
mod sled_switch;
mod snapshot_memory_use;

/// The first key byte of each table that tests inspect. The crate's `Table` enum is private.
mod table {
    pub const META: u8 = 0x01;
    pub const NODES: u8 = 0x02;
    pub const SESSIONS: u8 = 0x10;
    pub const PIDS: u8 = 0x11;
    pub const USER_SESSIONS: u8 = 0x12;
    pub const NODE_SESSIONS: u8 = 0x13;
    pub const LOST_SESSIONS: u8 = 0x14;
    pub const TAKEOVERS: u8 = 0x15;
    pub const SESSION_SILENCES: u8 = 0x16;
    pub const USER_EVENTS: u8 = 0x1c;
    pub const USER_EVENT_LOGS: u8 = 0x1d;
    pub const MEMBERS: u8 = 0x20;
    pub const FORMER_MEMBERS: u8 = 0x21;
    pub const LEAVE_INDEX: u8 = 0x22;
    pub const ROOMS: u8 = 0x23;
    pub const ENTERED_SESSIONS: u8 = 0x24;
    pub const DROPPED_SPANS: u8 = 0x25;
    pub const JOINED_ROOMS: u8 = 0x26;
    pub const SILENCED_SESSIONS: u8 = 0x27;
    pub const GRANTED_ROOMS: u8 = 0x28;
    pub const READ_MARKS: u8 = 0x29;
    pub const USER_PAIRS: u8 = 0x2a;
    pub const CONVERSATIONS: u8 = 0x2b;
    pub const USER_CONVERSATIONS: u8 = 0x2c;
    pub const BLOCKS: u8 = 0x2d;
    pub const CONVERSATION_USERS: u8 = 0x2f;
    pub const HISTORY: u8 = 0x30;
    pub const MEMBER_EVENTS: u8 = 0x31;
    pub const MEMBER_EVENT_COUNTS: u8 = 0x32;
    pub const MESSAGE_CHANGES: u8 = 0x33;
    pub const CHANGE_INDEX: u8 = 0x34;
    pub const ROOM_CHANGES: u8 = 0x35;
    pub const DELETIONS: u8 = 0x36;
    pub const TRIMMED_AUTHORS: u8 = 0x37;
    pub const EDIT_REVISIONS: u8 = 0x3a;
    pub const MIDS: u8 = 0x40;
    pub const MID_ORDER: u8 = 0x41;
    pub const MID_SUMMARIES: u8 = 0x42;
    pub const PRESENCE: u8 = 0x50;
    pub const PROFILES: u8 = 0x51;
    pub const PRESENCE_CHANGES: u8 = 0x52;
    pub const PRESENCE_INDEX: u8 = 0x53;
    pub const USER_NAMESPACES: u8 = 0x54;
    pub const OPERATOR_PROFILES: u8 = 0x56;
    pub const PROFILE_VERSIONS: u8 = 0x57;
    pub const USER_MUTES: u8 = 0x62;
}
