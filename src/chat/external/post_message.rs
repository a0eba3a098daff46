//! Validates messages that are posted through the admin API or by the application, and builds their commands.

use moim_raft::command::{Command, MID_CHARS_MAX, Namespace, Room, User};

use crate::{
    chat::wire::{
        message_rules::MessageRules,
        payload::{self, IncomingMessage, parse_custom_fields},
        refusal::ChatRefusal,
    },
    json::RawJsonObject,
};

pub struct ExternalMessage<'a> {
    pub ns: Namespace,
    pub room: Room,
    /// Sender: a user, or [`User::SERVER`].
    pub user: User,
    /// The text, as JSON.
    pub text: &'a str,
    /// The message's custom fields, as a JSON object.
    pub fields: Option<&'a str>,
    /// The sender's id for the message, by which a retry is recognized.
    pub mid: Option<String>,
}

impl ExternalMessage<'_> {
    /// Validates the message by the same rules as a client's, and builds the command that posts it.
    pub fn into_command(self, rules: MessageRules) -> Result<Command, ChatRefusal> {
        let Self { ns, room, user, text, fields, mid } = self;
        let mid = checked_mid(mid)?;
        let fields = fields.map_or(Ok(String::new()), parse_custom_fields)?;
        checked_post_command(ns, room, user, IncomingMessage { text: text.to_owned(), fields, mid }, rules)
    }
}

/// Builds the command that posts an application's message. `json` is either the text, or an object like the payload of
/// a client's `message` event, whose `room` is ignored.
pub fn post_command_from_json(
    ns: Namespace,
    room: Room,
    user: User,
    json: &str,
    rules: MessageRules,
) -> Result<Command, ChatRefusal> {
    let Some(object) = RawJsonObject::read(json) else {
        let text = json.to_owned();
        let fields = String::new();
        return checked_post_command(ns, room, user, IncomingMessage { text, fields, mid: None }, rules);
    };
    let text = object.get("text").ok_or_else(|| {
        ChatRefusal::invalid_request(
            "text is missing: a message is a string, or an object such as { \"text\": \"hello\", \"type\": \"note\" }",
        )
    })?;
    let mid = payload::parse_mid(&object).map_err(ChatRefusal::invalid_request)?;
    let fields = payload::custom_message_fields(object.members()).map_err(ChatRefusal::invalid_request)?;
    checked_post_command(ns, room, user, IncomingMessage { text: text.to_owned(), fields, mid }, rules)
}

fn checked_post_command(
    ns: Namespace,
    room: Room,
    user: User,
    message: IncomingMessage,
    rules: MessageRules,
) -> Result<Command, ChatRefusal> {
    let IncomingMessage { text, fields, mid } = rules.check(message)?;
    Ok(Command::Post { ns, room, user, text, fields, mid })
}

pub(crate) fn checked_mid(mid: Option<String>) -> Result<Option<String>, ChatRefusal> {
    if mid.as_ref().is_none_or(|mid| (1..=MID_CHARS_MAX).contains(&mid.chars().count())) {
        Ok(mid)
    } else {
        Err(ChatRefusal::invalid_request(format!("mid must have 1 to {MID_CHARS_MAX} characters")))
    }
}

/// Validates a message's text and custom fields by the same rules as a client's.
pub(crate) fn checked_content(
    text: String,
    fields: Option<&str>,
    rules: MessageRules,
) -> Result<IncomingMessage, ChatRefusal> {
    let fields = fields.map_or(Ok(String::new()), parse_custom_fields)?;
    rules.check(IncomingMessage { text, fields, mid: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TextType;

    fn rules(bytes_max: usize) -> MessageRules {
        MessageRules { bytes_max, text_type: TextType::Any }
    }

    fn sample_post_command(fields: Option<&str>, mid: Option<&str>, bytes_max: usize) -> Result<Command, ChatRefusal> {
        let ns = Namespace::new("/").unwrap();
        let room = Room::new("r").unwrap();
        let mid = mid.map(str::to_owned);
        ExternalMessage { ns, room, user: User::SERVER, text: "\"hello\"", fields, mid }.into_command(rules(bytes_max))
    }

    #[test]
    fn fields_must_be_an_object_without_reserved_names() {
        let Ok(Command::Post { text, fields, .. }) =
            sample_post_command(Some(r#"{ "type": "note", "n": [1.0] }"#), None, 100)
        else {
            panic!("expected a Post command")
        };
        assert_eq!((&*text, &*fields), ("\"hello\"", r#""type":"note","n":[1.0]"#));
        let refused = |fields: &str| sample_post_command(Some(fields), None, 100).unwrap_err().message.into_owned();
        assert!(refused("[1]").starts_with("fields is an object"));
        let id_with_json_escape = "\\u0069d";
        for name in ["text", "user", "moim:x", id_with_json_escape] {
            assert!(refused(&format!("{{\"{name}\":1}}")).contains("the server writes it"), "{name}");
        }
    }

    #[test]
    fn app_posts_a_text_or_a_message_object() {
        let parse = |json: &str| {
            let ns = Namespace::new("/").unwrap();
            let room = Room::new("r").unwrap();
            match post_command_from_json(ns, room, User::SERVER, json, rules(100))? {
                Command::Post { text, fields, mid, .. } => Ok((text, fields, mid)),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(parse(r#""hello""#), Ok((r#""hello""#.into(), String::new(), None)));
        assert_eq!(parse("[1,2]"), Ok(("[1,2]".into(), String::new(), None)));
        let object = r#"{"room":"other","text":{"a":1},"type":"note","mid":"m","id":"x"}"#;
        assert_eq!(parse(object), Ok((r#"{"a":1}"#.into(), r#""type":"note""#.into(), Some("m".into()))));
        for (json, error_prefix) in [(r#"{"type":"note"}"#, "text is missing"), (r#"{"text":1,"mid":7}"#, "mid is not")]
        {
            let refused: ChatRefusal = parse(json).unwrap_err();
            assert!(refused.code == "bad_request" && refused.message.starts_with(error_prefix), "{refused:?}");
        }
    }

    #[test]
    fn size_and_mid_have_the_same_limits_as_for_clients() {
        // The text `"hello"` and the field `"a":1` make 12 bytes.
        assert_eq!(sample_post_command(Some(r#"{"a":1}"#), None, 11).unwrap_err().code, "too_large");
        assert!(sample_post_command(Some(r#"{"a":1}"#), None, 12).is_ok());

        let longest = "x".repeat(64);
        let too_long = "x".repeat(65);
        assert!(sample_post_command(None, Some(&longest), 100).is_ok());
        for mid in ["", &too_long] {
            assert_eq!(sample_post_command(None, Some(mid), 100).unwrap_err().code, "bad_request");
        }
    }
}
