//! Size limits for values that operators store, either directly or through an import.

use crate::{auth::claims::USER_INFO_BYTES_MAX, json};

/// A client receives the data of up to 1000 rooms in one ack.
pub const ROOM_DATA_BYTES_MAX: usize = 4 << 10;
/// Limited because every node stores the reason.
pub const BAN_REASON_BYTES_MAX: usize = 1024;
pub const PROFILES_PER_REQUEST_MAX: usize = 1000;

/// Returns a profile as it is stored, or `None` for `null`. The rules are those for the `info` in a token.
pub fn checked_profile(info: &str) -> Result<Option<String>, String> {
    let info = json::minify_json(info);
    if info == "null" {
        Ok(None)
    } else if !info.starts_with(['{', '"']) {
        Err("info must be an object, a string or null".to_owned())
    } else if info.len() > USER_INFO_BYTES_MAX {
        Err(format!("info is {} bytes as JSON, but the limit is {USER_INFO_BYTES_MAX}", info.len()))
    } else if json::is_nested_too_deep(&info) {
        Err(format!("info: {}", json::JSON_TOO_DEEP_MESSAGE))
    } else {
        Ok(Some(info))
    }
}
