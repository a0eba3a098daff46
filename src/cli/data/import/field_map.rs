//! Finds a message's fields, such as its room or text, in an imported JSON object, by their usual names or by `--map`.

use std::fmt;

use clap::Args;

use crate::json::RawJsonObject;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Room,
    User,
    Text,
    Time,
    Id,
    Ns,
}

impl Field {
    const ALL: [Self; 6] = [Self::Room, Self::User, Self::Text, Self::Time, Self::Id, Self::Ns];

    fn usual_names(self) -> &'static [&'static str] {
        match self {
            Self::Room => &["room"],
            Self::User => &["user"],
            Self::Text => &["text"],
            Self::Time => &["time", "at", "ts", "timestamp"],
            Self::Id => &["id", "_id"],
            Self::Ns => &["ns", "namespace"],
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.usual_names()[0])
    }
}

#[derive(Args, Default, PartialEq)]
pub struct FieldMap {
    /// Read room, user, text, time, id or ns from another field or column, such as user=author.name. If a field is
    /// mapped several times, the first name with a value is used
    #[arg(long = "map", value_name = "FIELD=NAME", value_parser = parse_mapping)]
    mappings: Vec<(Field, String)>,
}

/// The object member that supplies a field.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    /// `None` for a member of a nested object.
    pub name: Option<&'a str>,
    pub json: &'a str,
    pub case: Case,
}

/// How the letter case of a member's name compares with the name that was looked up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Case {
    Exact,
    Other,
    /// Several members match if case is ignored, but none exactly.
    Ambiguous,
}

impl FieldMap {
    pub fn mapped_fields(&self) -> impl Iterator<Item = Field> {
        self.mappings.iter().map(|(field, _)| *field)
    }

    pub fn is_mapped(&self, field: Field) -> bool {
        self.mapped_fields().any(|mapped| mapped == field)
    }

    /// Returns the names to try for a field, in order.
    pub fn names(&self, field: Field) -> impl Iterator<Item = &str> {
        let usual = if self.is_mapped(field) { &[] } else { field.usual_names() };
        let mapped = self.mappings.iter().filter(move |(mapped, _)| *mapped == field);
        mapped.map(|(_, name)| name.as_str()).chain(usual.iter().copied())
    }

    pub fn matches(&self, field: Field, column: &str) -> bool {
        self.names(field).any(|name| name.eq_ignore_ascii_case(column))
    }

    /// True if some field is looked up at this dotted path.
    pub fn reads(&self, path: &str) -> bool {
        Field::ALL.into_iter().any(|field| self.matches(field, path))
    }

    /// True if some field is looked up inside the object at this dotted path.
    pub fn reads_part_of(&self, path: &str) -> bool {
        let mut parents =
            self.mappings.iter().flat_map(|(_, name)| name.match_indices('.').map(|(dot, _)| &name[..dot]));
        parents.any(|parent| parent.eq_ignore_ascii_case(path))
    }

    /// Finds the best member for a field. Avoids `null` above all, then an empty string (except for the text), then a
    /// case-insensitive match. Among equals, the earlier name wins.
    pub fn find<'a>(&self, field: Field, object: &'a RawJsonObject) -> Option<Member<'a>> {
        let members = self.names(field).filter_map(|name| find_path(object, name));
        members.min_by_key(|member| {
            let is_null = member.json == "null";
            let is_empty = field != Field::Text && member.json == "\"\"";
            let is_inexact = member.case != Case::Exact;
            (is_null, is_empty, is_inexact)
        })
    }
}

/// Looks up a dotted path. It is first tried as a single name, because CSV has columns such as `author.name`.
fn find_path<'a>(object: &'a RawJsonObject, path: &str) -> Option<Member<'a>> {
    if let Some((name, json, case)) = find_member(object, path) {
        return Some(Member { name: Some(name), json, case });
    }
    let (first, rest) = path.split_once('.')?;
    let mut json = find_unambiguous(object, first)?;
    for name in rest.split('.') {
        // Every path below a `null` is `null` too.
        if json == "null" {
            break;
        }
        json = find_unambiguous(&RawJsonObject::read(json)?, name)?;
    }
    Some(Member { name: None, json, case: Case::Exact })
}

fn find_unambiguous<'json>(object: &RawJsonObject<'json>, wanted: &str) -> Option<&'json str> {
    let (_, json, case) = find_member(object, wanted)?;
    (case != Case::Ambiguous).then_some(json)
}

/// Returns a member's name, its JSON and how its case matched. Among duplicates the last one wins, as in `JSON.parse`.
fn find_member<'a, 'json>(object: &'a RawJsonObject<'json>, wanted: &str) -> Option<(&'a str, &'json str, Case)> {
    let mut best = None;
    for (name, json) in object.members().filter(|(name, _)| name.eq_ignore_ascii_case(wanted)) {
        let case = if name == wanted {
            Case::Exact
        } else {
            match best {
                None => Case::Other,
                Some((_, _, Case::Exact)) => continue,
                Some(_) => Case::Ambiguous,
            }
        };
        best = Some((name, json, case));
    }
    best
}

fn parse_mapping(text: &str) -> Result<(Field, String), &'static str> {
    let (field, name) = text.split_once('=').unwrap_or_default();
    match Field::ALL.into_iter().find(|candidate| candidate.usual_names()[0] == field.trim()) {
        Some(field) if !name.trim().is_empty() => Ok((field, name.trim().to_owned())),
        _ => Err("expected FIELD=NAME, such as user=author, where FIELD is room, user, text, time, id or ns"),
    }
}
