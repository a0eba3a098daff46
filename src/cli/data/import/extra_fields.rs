//! Lists the extra fields in an import's messages for the operator to review, because clients will receive them and raw
//! dumps often contain addresses or tokens.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use crate::{cli::terminal::output::sanitize_for_terminal, json::RawJsonObject};

/// Maximum number of top-level fields to list.
const FIELDS_MAX: usize = 200;
/// Maximum number of paths per field, so that an object keyed by ids cannot crowd out the other fields.
const PATHS_MAX: usize = 50;

#[derive(Default)]
pub struct ExtraFields {
    /// The paths of all values, such as `author.email`, by top-level field.
    paths: BTreeMap<String, BTreeSet<String>>,
    is_truncated: bool,
}

impl ExtraFields {
    /// Records one message's extra fields, given as a JSON object whose depth has already been checked.
    pub fn add(&mut self, json: &str) {
        for (name, json) in RawJsonObject::read(json).iter().flat_map(RawJsonObject::members) {
            let name = format!("{name:.100}");
            let has_capacity = self.paths.len() < FIELDS_MAX || self.paths.contains_key(&name);
            if !has_capacity {
                self.is_truncated = true;
                continue;
            }
            let paths = self.paths.entry(name.clone()).or_default();
            let is_complete = add_paths(paths, &name, json);
            self.is_truncated |= !is_complete;
        }
    }

    pub fn notice(&self) -> Option<String> {
        let paths: Vec<_> = self.paths.values().flatten().map(sanitize_for_terminal).collect();
        let more = if self.is_truncated { ", and more" } else { "" };
        (!paths.is_empty()).then(|| format!("members will also see these fields: {}{more}", paths.join(", ")))
    }
}

/// Adds the path of each value in `json`. Returns false if they do not all fit.
fn add_paths(paths: &mut BTreeSet<String>, path: &str, json: &str) -> bool {
    if let Some(object) = RawJsonObject::read(json)
        && object.members().next().is_some()
    {
        object.members().all(|(name, json)| add_paths(paths, &format!("{path}.{name:.100}"), json))
    } else if json.starts_with('[')
        && let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(json)
        && !elements.is_empty()
    {
        elements.iter().all(|element| add_paths(paths, path, element.get()))
    } else if paths.len() < PATHS_MAX {
        paths.insert(path.to_owned());
        true
    } else {
        paths.contains(path)
    }
}
