//! Typed access to the fields of an export line, with errors that name the field.

use moim_raft::command::{Position, User};
use serde::Deserialize;

use crate::{
    json::{JSON_TOO_DEEP_MESSAGE, RawJsonObject, is_nested_too_deep},
    socketio::invalid_name_message,
};

/// The fields of a line that have not been read yet. Reading one removes it, so that `finish` can reject the rest.
pub struct Fields<'a> {
    /// Each field's name and raw JSON.
    unread: Vec<(&'a str, &'a str)>,
    id_max: Position,
}

impl<'a> Fields<'a> {
    pub fn new(object: &'a RawJsonObject, id_max: Position) -> Self {
        Self { unread: object.members().collect(), id_max }
    }

    pub fn finish(self) -> Result<(), String> {
        match self.unread.first() {
            Some((name, _)) => Err(format!("\"{name:.60}\" is unknown or appears twice")),
            None => Ok(()),
        }
    }

    fn take(&mut self, field: &str) -> Option<&'a str> {
        let index = self.unread.iter().position(|(name, _)| *name == field)?;
        let (_, json) = self.unread.remove(index);
        Some(json)
    }

    /// Reads a value. A missing field counts as `null`, so it is allowed if `T` is an `Option`.
    pub fn value<T: Deserialize<'a>>(&mut self, field: &str) -> Result<T, String> {
        let json = self.take(field);
        serde_json::from_str(json.unwrap_or("null")).map_err(|error| match json {
            Some(_) => format!("\"{field}\": {:.200}", without_location(&error.to_string())),
            None => missing(field),
        })
    }

    pub fn list<T: Deserialize<'a>>(&mut self, field: &str) -> Result<Vec<T>, String> {
        Ok(self.value::<Option<_>>(field)?.unwrap_or_default())
    }

    /// Reads a field as raw JSON, which must be shallow enough for clients to decode.
    pub fn json(&mut self, field: &str, bytes_max: usize) -> Result<Option<String>, String> {
        self.take(field).map(|json| checked_json(field, json, bytes_max)).transpose()
    }

    /// Reads an object's members, without the braces. A missing object has none.
    pub fn members(&mut self, field: &str, bytes_max: usize) -> Result<String, String> {
        let json = self.take(field).unwrap_or("{}");
        let members = json.strip_prefix('{').and_then(|json| json.strip_suffix('}'));
        checked_json(field, members.ok_or_else(|| format!("\"{field}\" must be an object"))?.trim(), bytes_max)
    }

    pub fn name<T>(&mut self, field: &str, new: fn(String) -> Option<T>) -> Result<T, String> {
        self.optional_name(field, new)?.ok_or_else(|| missing(field))
    }

    pub fn optional_name<T>(&mut self, field: &str, new: fn(String) -> Option<T>) -> Result<Option<T>, String> {
        self.value::<Option<String>>(field)?.map(|name| checked_name(field, &name, new)).transpose()
    }

    /// Reads the author of a message, which is `null` for the server.
    pub fn author(&mut self, field: &str) -> Result<User, String> {
        if self.unread.iter().any(|(name, _)| *name == field) {
            Ok(self.optional_name(field, User::new)?.unwrap_or(User::SERVER))
        } else {
            Err(missing(field))
        }
    }

    pub fn users(&mut self, field: &str) -> Result<Option<Vec<User>>, String> {
        self.value::<Option<_>>(field)?.map(|users| sorted_users(field, users)).transpose()
    }

    /// Reads an entry's id, which is never zero.
    pub fn id(&mut self, field: &str) -> Result<Position, String> {
        self.position(field)?.filter(|id| *id > Position(0)).ok_or_else(|| missing(field))
    }

    pub fn position(&mut self, field: &str) -> Result<Option<Position>, String> {
        self.value::<Option<&str>>(field)?.map(|text| self.parse_position(field, text)).transpose()
    }

    pub fn parse_position(&self, field: &str, text: &str) -> Result<Position, String> {
        match text.parse() {
            Ok(position) if position <= self.id_max => Ok(position),
            Ok(_) => Err(format!("\"{field}\" is above the highest position, {}", self.id_max)),
            Err(()) => Err(format!("\"{field}\" is not a moim id such as \"000000000mk\"")),
        }
    }
}

pub fn sorted_users(field: &str, mut users: Vec<User>) -> Result<Vec<User>, String> {
    users.sort_unstable();
    if users.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(format!("\"{field}\" names a user twice"));
    }
    users.iter().map(|user| checked_name(field, user.as_str(), User::new)).collect()
}

pub fn check_size(field: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    let bytes = text.len();
    if bytes > bytes_max {
        return Err(format!("\"{field}\" is {bytes} bytes long, but the limit is {bytes_max}"));
    }
    Ok(())
}

fn checked_json(field: &str, json: &str, bytes_max: usize) -> Result<String, String> {
    check_size(field, json, bytes_max)?;
    if is_nested_too_deep(json) { Err(format!("\"{field}\": {JSON_TOO_DEEP_MESSAGE}")) } else { Ok(json.to_owned()) }
}

fn without_location(serde_error: &str) -> &str {
    serde_error.split(" at line ").next().unwrap_or_default()
}

pub fn missing(field: &str) -> String {
    format!("\"{field}\" is missing")
}

fn checked_name<T>(field: &str, name: &str, new: fn(String) -> Option<T>) -> Result<T, String> {
    new(name.to_owned()).ok_or_else(|| invalid_name_message(&format!("a name in \"{field}\""), name))
}
