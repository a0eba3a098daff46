//! MongoDB's Extended JSON, in which an object such as `{"$oid":"…"}` gives a value its type.

use crate::{admin::import_types::EXTENDED_JSON_SCALARS, json::RawJsonObject};

/// JSON of the id or the number inside such an object. Other JSON is returned as it is.
pub fn unwrap_scalar(json: &str) -> &str {
    only_member(json, &EXTENDED_JSON_SCALARS).unwrap_or(json)
}

/// JSON of the value of a `$date`: RFC 3339, or milliseconds since 1970.
pub fn unwrap_date(json: &str) -> Option<&str> {
    only_member(json, &["$date"]).map(unwrap_scalar)
}

fn only_member<'a>(json: &'a str, names: &[&str]) -> Option<&'a str> {
    let object = RawJsonObject::read(json).filter(|object| object.members().count() == 1)?;
    names.iter().find_map(|name| object.get(name))
}
