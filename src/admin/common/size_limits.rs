//! Size limits for values that operators store, either directly or through an import.

/// A client receives the data of up to 1000 rooms in one ack.
pub const ROOM_DATA_BYTES_MAX: usize = 4 << 10;
/// Limited because every node stores the reason.
pub const BAN_REASON_BYTES_MAX: usize = 1024;
