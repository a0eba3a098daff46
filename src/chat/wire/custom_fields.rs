//! Merges a client's custom fields with the server's. Every message and relayed event goes through
//! [`with_custom_fields`].
//!
//! Invariant: no decoder can mistake a client's field for a server field. Decoders disagree on whether the first or
//! last duplicate wins, and on which names are equal. No order is safe, so a colliding field is dropped. This is done
//! on output, so that it also covers messages that are already stored.

use serde_json::value::RawValue;

use super::payload::join_json_members;
use crate::json::{RawJsonObject, replace_rejected_values};

/// Appends `fields` (JSON members without braces) to an object built by the server. `is_reserved` is called with each
/// name in lower case.
pub fn with_custom_fields(object: Box<RawValue>, fields: &str, is_reserved: impl Fn(&str) -> bool) -> Box<RawValue> {
    if fields.is_empty() {
        return object;
    }
    let Some(base) = object.get().strip_suffix('}') else { return object };
    let braced = format!("{{{fields}}}");
    let Some(fields) = RawJsonObject::read(&braced) else { return object };
    let kept = join_json_members(fields.members().filter(|(name, _)| !is_reserved(&folded_name(name))));
    let kept = replace_rejected_values(&kept);
    if kept.is_empty() {
        return object;
    }
    let comma = if base == "{" { "" } else { "," };
    RawValue::from_string(format!("{base}{comma}{kept}}}")).unwrap_or(object)
}

/// Folds a minified name as the most lenient decoder would. Go and Java use Unicode case folding, so `ſ` is `s` and `ı`
/// is `i`. C decoders end a name at a NUL, and some drop a lone surrogate; both remain `\u` escapes after minifying.
fn folded_name(name: &str) -> String {
    let name = name.split_once("\\u").map_or(name, |(start, _)| start);
    name.chars().flat_map(char::to_uppercase).filter_map(|upper| upper.to_lowercase().next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge(fields: &str) -> String {
        let object = RawValue::from_string(r#"{"user":"eve"}"#.to_owned()).unwrap();
        with_custom_fields(object, fields, |name| ["user", "id"].contains(&name)).get().to_owned()
    }

    #[test]
    fn field_that_could_be_mistaken_for_a_server_field_is_dropped() {
        for name in
            ["user", "User", "USER", "uſer", r"\u0055ser", r"u\u017fer", "ıd", "İD", r"user\u0000x", r"id\ud800"]
        {
            assert_eq!(merge(&format!(r#""{name}":"admin""#)), r#"{"user":"eve"}"#, "{name}");
        }
    }

    #[test]
    fn other_fields_keep_their_order_and_json() {
        let merged = merge(r#""z":1.0,"ID":2,"_id":3,"userId":{"User": 4}"#);
        assert_eq!(merged, r#"{"user":"eve","z":1.0,"_id":3,"userId":{"User": 4}}"#);
    }
}
