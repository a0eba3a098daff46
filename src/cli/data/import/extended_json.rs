//! Unwraps MongoDB's Extended JSON, which represents typed values as objects such as `{"$oid":"…"}`.

use crate::{admin::import_types::EXTENDED_JSON_SCALARS, json::RawJsonObject};

/// Returns the JSON of a wrapped id or number. Any other JSON is returned unchanged.
pub fn unwrap_scalar(json: &str) -> &str {
    only_member(json, &EXTENDED_JSON_SCALARS).unwrap_or(json)
}

/// Returns the JSON inside a `$date`: an RFC 3339 string, or milliseconds since 1970.
pub fn unwrap_date(json: &str) -> Option<&str> {
    only_member(json, &["$date"]).map(unwrap_scalar)
}

fn only_member<'a>(json: &'a str, names: &[&str]) -> Option<&'a str> {
    let object = RawJsonObject::read(json).filter(|object| object.members().count() == 1)?;
    names.iter().find_map(|name| object.get(name))
}
