//! Normalises empty values in a request body. PHP encodes an empty object as `[]`, and Go encodes an empty list or map
//! as `null`.
//!
//! The body type's JSON schema says where an object or list is expected, so no field has to opt in:
//!
//! - `null` in an optional member counts as absent.
//! - Elsewhere, `null`, `[]` and `{}` become the empty object or list that the schema expects.
//! - An optional object that has required members cannot be empty, so all three forms count as absent there.
//!
//! Everything else is kept byte for byte, including a message's text, the items of `args` and unknown members.

use std::{any::TypeId, borrow::Cow, collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use schemars::{JsonSchema, generate::SchemaSettings};
use serde_json::{Value, value::RawValue};

use crate::{chat::wire::payload::join_json_members, json::RawJsonObject};

/// Rewrites a body's empty values into the form that `T` expects. Invalid JSON is returned unchanged.
pub fn normalize_empty_values<T: JsonSchema + 'static>(json: &str) -> Cow<'_, str> {
    normalize(json, &cached_schema::<T>())
}

fn cached_schema<T: JsonSchema + 'static>() -> Arc<Value> {
    static SCHEMAS: Mutex<BTreeMap<TypeId, Arc<Value>>> = Mutex::new(BTreeMap::new());
    let generate = || {
        let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
        Arc::new(settings.into_generator().into_root_schema_for::<T>().to_value())
    };
    SCHEMAS.lock().entry(TypeId::of::<T>()).or_insert_with(generate).clone()
}

fn normalize<'a>(json: &'a str, schema: &Value) -> Cow<'a, str> {
    let Some(empty_form) = empty_form_of(schema) else { return Cow::Borrowed(json) };
    let rewritten = if is_empty_value(json) {
        Some(empty_form.to_owned())
    } else if schema.get("properties").is_some() {
        normalize_members(json, schema)
    } else {
        normalize_items(json, &schema["items"])
    };
    rewritten.map_or(Cow::Borrowed(json), Cow::Owned)
}

/// Rewrites an object. Returns `None` if nothing changes, so that the positions in a parse error stay correct.
fn normalize_members(json: &str, schema: &Value) -> Option<String> {
    let object = RawJsonObject::read(json)?;
    let is_required =
        |name: &str| schema["required"].as_array().is_some_and(|required| required.contains(&name.into()));
    let mut members = Vec::new();
    for (name, value) in object.members() {
        let Some(member_schema) = schema["properties"].get(name) else {
            members.push((name, Cow::Borrowed(value)));
            continue;
        };
        let has_required_members = member_schema.get("required").is_some();
        let counts_as_absent = value == "null" || (is_empty_value(value) && has_required_members);
        if counts_as_absent && !is_required(name) {
            continue;
        }
        members.push((name, normalize(value, member_schema)));
    }

    let normalized = || members.iter().map(|(name, value)| (*name, &**value));
    if normalized().eq(object.members()) {
        return None;
    }
    Some(format!("{{{}}}", join_json_members(normalized())))
}

fn normalize_items(json: &str, item_schema: &Value) -> Option<String> {
    let holds_collections = empty_form_of(item_schema).is_some();
    if !holds_collections {
        return None;
    }
    let given: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    let items: Vec<_> = given.iter().map(|json| normalize(json.get(), item_schema)).collect();
    let has_changed = items.iter().any(|item| matches!(item, Cow::Owned(_)));
    has_changed.then(|| format!("[{}]", items.join(",")))
}

fn empty_form_of(schema: &Value) -> Option<&'static str> {
    let types = &schema["type"];
    let allows = |name: &str| types == name || types.as_array().is_some_and(|types| types.contains(&name.into()));
    if allows("object") {
        Some("{}")
    } else if allows("array") {
        Some("[]")
    } else {
        None
    }
}

fn is_empty_value(json: &str) -> bool {
    let inside = |open, close| json.strip_prefix(open)?.strip_suffix(close);
    json == "null" || inside('[', ']').or(inside('{', '}')).is_some_and(|inside| inside.trim_ascii().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        admin::{record_import_types::RecordImportRequest, rooms::import_types::ImportRequest},
        chat::external::emit::EmitRequest,
    };

    #[test]
    fn empty_values_take_the_form_of_their_type_at_any_depth() {
        for empty in ["[]", "{}", "[\n ]"] {
            let with_empty_for_underscore = |json: &str| json.replace('_', empty);
            assert_eq!(normalize_empty_values::<EmitRequest>(empty), "{}");
            assert_eq!(
                normalize_empty_values::<EmitRequest>(&with_empty_for_underscore(
                    r#"{"users":_,"except":{"rooms":_,"users":["ada"]}}"#
                )),
                r#"{"users":[],"except":{"rooms":[],"users":["ada"]}}"#
            );
            let import = with_empty_for_underscore(
                r#"{"rooms":[{"messages":_},{"messages":[{"text":_,"fields":_}]}],"resume":_}"#,
            );
            assert_eq!(
                normalize_empty_values::<ImportRequest>(&import),
                with_empty_for_underscore(r#"{"rooms":[{"messages":[]},{"messages":[{"text":_,"fields":{}}]}]}"#)
            );
        }
    }

    #[test]
    fn null_is_absent_in_an_optional_member_and_empty_in_a_required_one() {
        assert_eq!(normalize_empty_values::<EmitRequest>("null"), "{}");
        assert_eq!(
            normalize_empty_values::<EmitRequest>(r#"{"users":null,"all":null,"except":{"rooms":null},"event":null}"#),
            r#"{"except":{},"event":null}"#
        );
        assert_eq!(normalize_empty_values::<ImportRequest>(r#"{"rooms":null}"#), r#"{"rooms":[]}"#);
    }

    #[test]
    fn optional_object_without_required_members_stays_when_empty() {
        for json in [r#"{"check":{}}"#, r#"{"check":[]}"#] {
            assert_eq!(normalize_empty_values::<RecordImportRequest>(json), r#"{"check":{}}"#);
        }
    }

    #[test]
    fn other_values_stay_byte_for_byte() {
        for json in [
            r#"{ "args": [null, [], {}, { "a": null }, 1.0], "rooms": [null] }"#,
            r#"{ "all": [], "ns": {}, "usres": null }"#,
            r#"{ "users": null"#,
            "[}",
        ] {
            assert_eq!(normalize_empty_values::<EmitRequest>(json), json);
        }
    }
}
