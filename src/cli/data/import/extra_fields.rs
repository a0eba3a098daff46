//! Builds an imported message's custom fields from the rest of its object.
//!
//! A member is named by its dotted path, which passes through arrays. The choice for a member also applies to its parts,
//! unless a part has its own. Only references and an explicit `fields` object are stored without a choice.

use std::{collections::HashSet, ptr};

use serde_json::value::RawValue;

use super::{
    field_choices::{Choice, FieldChoices, printable_name},
    field_map::FieldMap,
};
use crate::{
    admin::import_types::is_reserved_field,
    chat::wire::payload::join_json_members,
    json::{RawJsonObject, is_nested_too_deep, minify_json},
};

/// Prepended to an extra field's name if it is already taken, or reserved by the server like `id`.
const FIELD_ESCAPE: &str = "original_";
/// The member in which the admin API writes a message's custom fields.
const EXPLICIT_FIELDS: &str = "fields";

/// A member's name and its minified JSON.
type Selected<'o> = (&'o str, String);

pub struct ExtraFields<'a> {
    pub map: &'a FieldMap,
    pub choices: &'a mut FieldChoices,
    pub is_csv: bool,
    /// The values that supply the room, the text and so on, as slices of the object's JSON.
    pub consumed: &'a [Option<&'a str>],
    /// Likewise, the values by which replies refer to the message.
    pub references: &'a [Option<&'a str>],
}

impl ExtraFields<'_> {
    /// Returns the fields to store as a JSON object, and adds the undecided names to `choices`.
    pub fn collect(mut self, object: &RawJsonObject) -> Option<String> {
        let selected = self.select_members("", object, None);
        let explicit = selected.iter().find(|(name, _)| *name == EXPLICIT_FIELDS);
        let explicit = explicit.and_then(|(_, json)| RawJsonObject::read(json));

        let mut members: Vec<_> = selected.iter().map(|(name, json)| (*name, json.as_str())).collect();
        if let Some(explicit) = &explicit {
            members.retain(|(name, _)| *name != EXPLICIT_FIELDS);
            members.extend(distinct_members(explicit));
        }
        (!members.is_empty()).then(|| object_with_unique_keys(members))
    }

    fn select_members<'o>(
        &mut self,
        prefix: &str,
        object: &'o RawJsonObject,
        inherited: Option<Choice>,
    ) -> Vec<Selected<'o>> {
        let mut selected = Vec::new();
        for (name, json) in distinct_members(object) {
            if contains_slice(self.consumed, json) && inherited != Some(Choice::Keep) {
                continue;
            }
            let path = member_path(prefix, name);
            let choice = self.choices.match_name(&path).or(inherited).or_else(|| self.default_choice(&path, json));
            let is_empty_cell = self.is_csv && json == "null";
            if !is_empty_cell && let Some(json) = self.select_value(&path, json, choice) {
                selected.push((name, json));
            }
        }
        selected
    }

    fn default_choice(&self, path: &str, json: &str) -> Option<Choice> {
        // If `--map` reads from `fields`, that object is a database row, as in Django's dumps.
        let is_explicit = path == EXPLICIT_FIELDS && json.starts_with('{') && !self.map.reads_part_of(path);
        (is_explicit || contains_slice(self.references, json)).then_some(Choice::Keep)
    }

    /// Returns what is stored of a value.
    fn select_value(&mut self, path: &str, json: &str, choice: Option<Choice>) -> Option<String> {
        let prefix = format!("{path}.");
        let is_split = self.choices.has_name_with_prefix(&prefix) || (choice.is_none() && self.map.reads_part_of(path));
        let is_kept = choice == Some(Choice::Keep);
        if is_split && is_nested_too_deep(json) {
            // This bounds the recursion. The message is then refused for its depth.
            Some(minify_json(json))
        } else if is_split && let Some(object) = RawJsonObject::read(json) {
            let selected = self.select_members(&prefix, &object, choice);
            let members = join_json_members(selected.iter().map(|(name, json)| (*name, json.as_str())));
            (is_kept || !selected.is_empty()).then(|| format!("{{{members}}}"))
        } else if is_split && let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(json) {
            let selected: Vec<_> =
                elements.iter().filter_map(|element| self.select_value(path, element.get(), choice)).collect();
            (is_kept || !selected.is_empty()).then(|| format!("[{}]", selected.join(",")))
        } else {
            // A name that the import knows needs no choice in the lines where it has no value.
            let is_unset = matches!(json, "null" | "\"\"") && (is_split || self.is_known(path));
            if choice.is_none() && !is_unset {
                self.choices.add_undecided(path);
            }
            is_kept.then(|| minify_json(json))
        }
    }

    fn is_known(&self, path: &str) -> bool {
        path == EXPLICIT_FIELDS || self.map.reads(path)
    }
}

/// Compares addresses, because another member may have an equal value.
fn contains_slice(slices: &[Option<&str>], json: &str) -> bool {
    slices.iter().flatten().any(|slice| ptr::eq(*slice, json))
}

/// `name` still has its JSON escapes. They stay if one of them is half of a character.
fn member_path(prefix: &str, name: &str) -> String {
    let decoded = serde_json::from_str::<String>(&format!("\"{name}\""));
    printable_name(&format!("{prefix}{}", decoded.as_deref().unwrap_or(name)))
}

fn object_with_unique_keys(members: Vec<(&str, &str)>) -> String {
    // Assign the keys in reverse, so that in a conflict the member of `fields` keeps its name.
    let original_names: HashSet<&str> = members.iter().map(|(name, _)| *name).collect();
    let mut keys = HashSet::new();
    let mut written = Vec::new();
    for (name, json) in members.into_iter().rev() {
        let mut key = name.to_owned();
        let is_name_of_another = |key: &str| key != name && original_names.contains(key);
        while is_reserved_field(&key.to_lowercase()) || keys.contains(&key) || is_name_of_another(&key) {
            key.insert_str(0, FIELD_ESCAPE);
        }
        written.push(format!("\"{key}\":{json}"));
        keys.insert(key);
    }
    written.reverse();
    format!("{{{}}}", written.join(","))
}

/// Among duplicates the last value wins, as in `JSON.parse`.
fn distinct_members<'a>(object: &'a RawJsonObject) -> Vec<(&'a str, &'a str)> {
    let mut members: Vec<_> = object.members().collect();
    let mut seen = HashSet::with_capacity(members.len());
    members.reverse();
    members.retain(|(name, _)| seen.insert(*name));
    members.reverse();
    members
}
