//! Limits of the values that operators store, by a route of their own or by an import.

/// Largest size of a room's data. A client gets that of up to 1000 rooms in one ack.
pub const ROOM_DATA_BYTES_MAX: usize = 4 << 10;
/// Largest size of a ban's reason, in bytes. It is limited because every node stores it.
pub const BAN_REASON_BYTES_MAX: usize = 1024;
