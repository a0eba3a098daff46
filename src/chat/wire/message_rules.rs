//! The rules for a message's content. They are the same for clients, the admin API, the application and imports.

use super::{payload::IncomingMessage, refusal::ChatRefusal};
use crate::{
    config::TextType,
    json::{JSON_TOO_DEEP_MESSAGE, is_json_string, is_nested_too_deep, minify_json},
};

#[derive(Clone, Copy)]
pub struct MessageRules {
    /// Limits the text and the custom fields together, as minified JSON.
    pub bytes_max: usize,
    pub text_type: TextType,
}

impl MessageRules {
    /// Returns the message to store. It is minified only if it is too large as sent.
    pub fn check(self, mut message: IncomingMessage) -> Result<IncomingMessage, ChatRefusal> {
        self.check_text_type(&message.text)?;
        let bytes = |message: &IncomingMessage| message.text.len() + message.fields.len();
        if bytes(&message) > self.bytes_max {
            message.text = minify_json(&message.text);
            message.fields = minify_json(&message.fields);
        }
        if bytes(&message) > self.bytes_max {
            return Err(ChatRefusal::too_large(bytes(&message), self.bytes_max));
        }
        if is_nested_too_deep(&message.text) || is_nested_too_deep(&message.fields) {
            return Err(ChatRefusal::invalid_request(JSON_TOO_DEEP_MESSAGE));
        }
        Ok(message)
    }

    pub fn check_text_type(self, json: &str) -> Result<(), ChatRefusal> {
        if self.text_type == TextType::Any || is_json_string(json) {
            return Ok(());
        }
        Err(ChatRefusal::invalid_request(
            "text must be a string; put other data in custom fields, or set text-type = \"any\" on the nodes",
        ))
    }
}
