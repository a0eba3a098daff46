//! Reads an event's arguments the way JavaScript passes them to a function: extra ones are ignored, and missing ones
//! are `null`. This matters during a deploy, when two versions of a client are connected.

use std::fmt;

use serde::{
    Deserializer,
    de::{self, DeserializeOwned, Visitor},
    forward_to_deserialize_any,
};
use serde_json::value::RawValue;
use socketioxide::{ParserError, handler::Value};
use socketioxide_core::parser::Parse;
use socketioxide_parser_common::CommonParser;

use crate::json::readable_json;

/// Reads the arguments of `["name", args…]`. A tuple takes several arguments, and any other type takes the first.
/// Values that `T` cannot hold, such as a lone surrogate, are replaced as they are for clients.
///
/// # Errors
/// If an argument has the wrong type, or is missing and cannot be `null`.
pub fn read<T: DeserializeOwned>(event: &Value) -> Result<T, ParserError> {
    let starts_with_name = true;
    let error = match CommonParser.decode_value(&mut event.clone(), starts_with_name) {
        Ok(arguments) => return Ok(arguments),
        Err(error) => error,
    };
    match adapt_arguments(event, argument_count_of::<T>()) {
        Some(mut adapted) => CommonParser.decode_value(&mut adapted, starts_with_name),
        None => Err(error),
    }
}

/// Pads or truncates the event to `count` readable arguments. Returns `None` if that would change nothing.
fn adapt_arguments(event: &Value, count: usize) -> Option<Value> {
    let Value::Str(json, attachments) = event else { return None };
    let readable = readable_json(json)?;
    let mut name_and_arguments = serde_json::from_str::<Vec<&RawValue>>(readable.get()).ok()?;
    if name_and_arguments.len() == 1 + count && readable.get() == json.as_str() {
        return None;
    }
    name_and_arguments.resize(1 + count, RawValue::NULL);
    Some(Value::Str(serde_json::to_string(&name_and_arguments).ok()?.into(), attachments.clone()))
}

fn argument_count_of<T: DeserializeOwned>() -> usize {
    T::deserialize(ArgumentCountDeserializer).err().map_or(1, |ProbedArgumentCount(count)| count)
}

/// A deserializer that fails immediately, reporting the length of the requested tuple as its error.
struct ArgumentCountDeserializer;

#[derive(Debug)]
struct ProbedArgumentCount(usize);

impl<'de> Deserializer<'de> for ArgumentCountDeserializer {
    type Error = ProbedArgumentCount;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ProbedArgumentCount> {
        Err(ProbedArgumentCount(1))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, _: V) -> Result<V::Value, ProbedArgumentCount> {
        Err(ProbedArgumentCount(count))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        count: usize,
        _: V,
    ) -> Result<V::Value, ProbedArgumentCount> {
        Err(ProbedArgumentCount(count))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq map struct enum identifier ignored_any
    }
}

impl de::Error for ProbedArgumentCount {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(1)
    }
}

impl fmt::Display for ProbedArgumentCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} arguments", self.0)
    }
}

impl std::error::Error for ProbedArgumentCount {}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn parse_test_arguments<T: DeserializeOwned>(json: &'static str) -> Option<T> {
        read(&Value::Str(json.into(), Some([Bytes::from_static(b"png")].into()))).ok()
    }

    #[test]
    fn further_arguments_are_ignored_and_missing_ones_are_null() {
        assert_eq!(parse_test_arguments(r#"["a",1,2,{"new":[3]},4]"#), Some((1, 2)));
        assert_eq!(parse_test_arguments(r#"["a",1]"#), Some((1, None::<u8>, serde_json::Value::Null)));
        assert_eq!(parse_test_arguments(r#"["a"]"#), Some(None::<u8>));
        assert_eq!(parse_test_arguments(r#"["a",[1,2],3]"#), Some(vec![1, 2]));
        assert_eq!(
            parse_test_arguments(r#"["a",1,{"_placeholder":true,"num":0},2]"#),
            Some((1, Bytes::from_static(b"png")))
        );
    }

    #[test]
    fn argument_of_wrong_type_is_not_treated_as_missing() {
        assert_eq!(parse_test_arguments::<(u8, Option<u8>)>(r#"["a",1,"two",3]"#), None);
        assert_eq!(parse_test_arguments::<(u8, u8)>(r#"["a",1]"#), None);
    }
}
