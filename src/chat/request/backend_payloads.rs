//! Builds the JSON of requests to the application's backend, and applies the changes that its responses ask for.

use std::net::IpAddr;

use moim_raft::{
    command::{Command, Namespace, Position, Room, Sid, User},
    state::State,
};
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};

use super::EventWorker;
use crate::{
    backend::response::Changes,
    chat::wire::{
        message_rules::MessageRules,
        payload::{self, IncomingMessage},
        refusal::{ChatRefusal, SESSION_MOVED_REFUSAL},
        server_events::{custom_fields_json, to_raw_json},
    },
};

/// The fields common to every request.
#[derive(Serialize)]
pub(super) struct HookRequest<'a> {
    event: &'a str,
    ns: &'a Namespace,
    user: &'a User,
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<Box<RawValue>>,
    guest: bool,
    readonly: bool,
    sid: &'a Sid,
    address: IpAddr,
}

/// A member of a JSON object: its name, and its value as JSON.
type Member = (&'static str, String);

impl<'a> HookRequest<'a> {
    /// # Errors
    /// If the session has ended or moved. This keeps a banned user's queued events from reaching the backend.
    pub fn new(worker: &'a EventWorker, state: &State, event: &'a str) -> Result<Self, ChatRefusal> {
        let EventWorker { seat, rights, hook_state, .. } = worker;
        let session = state.session(&seat.holder.sid).filter(|session| session.generation == seat.holder.generation);
        Ok(Self {
            event,
            ns: &seat.ns,
            user: &seat.user,
            info: seat.user_info().and_then(|info| RawValue::from_string(info).ok()),
            guest: session.ok_or(SESSION_MOVED_REFUSAL)?.guest,
            readonly: rights.is_read_only(),
            sid: &seat.holder.sid,
            address: hook_state.client_address.to_canonical(),
        })
    }

    /// The request for a forwarded event, which is `["name", args…]`.
    pub fn forward_json(&self, event: &str) -> String {
        let name_and_args: Vec<&RawValue> = serde_json::from_str(event).unwrap_or_default();
        let args = name_and_args.get(1..).unwrap_or_default();
        self.json("forward", vec![member("args", args)])
    }

    /// The request that checks a command. For a direct conversation it always has both `room` and `to`.
    pub fn check_json(&self, state: &State, command: &Command) -> String {
        let in_room = |room: &Room| {
            let conversation = state.conversation(self.ns, room);
            let other_user = conversation.as_ref().and_then(|direct| direct.other_user(self.user));
            vec![member("room", room), member("to", other_user)]
        };
        let content = |text_json: &str, fields: &str, id_or_mid: Member| {
            vec![("text", text_json.to_owned()), member("fields", custom_fields_json(fields)), id_or_mid]
        };
        let id = |message: &Position| member("id", message.to_string());

        let [destination, details] = match command {
            Command::Publish { room, text, mid, .. } => [in_room(room), content(text, "", member("mid", mid))],
            Command::PublishObject { room, text, fields, mid, .. } => {
                [in_room(room), content(text, fields, member("mid", mid))]
            }
            Command::Direct { message, .. } => [
                vec![member("room", state.conversation_of(self.ns, self.user, &message.to)), member("to", &message.to)],
                content(&message.text, &message.fields, member("mid", &message.mid)),
            ],
            Command::Edit { room, message, text, fields, .. } => [in_room(room), content(text, fields, id(message))],
            Command::React { room, message, emoji, remove, .. } => {
                [in_room(room), vec![id(message), member("emoji", emoji), member("remove", remove)]]
            }
            Command::Join { room, .. } | Command::Rejoin { room, .. } => {
                [in_room(room), vec![member("only", Value::Null)]]
            }
            Command::Enter { room, .. } => [in_room(room), vec![member("only", "session")]],
            _ => [Vec::new(), Vec::new()],
        };
        self.json("check", [destination, details].concat())
    }

    /// Builds one object from `type`, then `members`, then the common fields.
    fn json(&self, kind: &str, members: Vec<Member>) -> String {
        let members = payload::join_json_members(members.iter().map(|(name, json)| (*name, json.as_str())));
        let common = to_raw_json(self);
        let common_without_opening_brace = &common.get()[1..];
        format!("{{\"type\":{},{members},{common_without_opening_brace}", json!(kind))
    }
}

fn member(name: &'static str, value: impl Serialize) -> Member {
    (name, to_raw_json(&value).to_string())
}

/// Applies the backend's changes to a command, subject to the same limits as a client's content.
///
/// # Errors
/// A description of what is wrong with the changes, for the operator.
pub(super) fn apply_changes(command: Command, changes: Changes, rules: MessageRules) -> Result<Command, String> {
    if changes == Changes::default() {
        return Ok(command);
    }
    // `Publish` cannot hold custom fields.
    let mut command = match command {
        Command::Publish { by, room, text, mid } if changes.fields.is_some() => {
            Command::PublishObject { by, room, text, fields: String::new(), mid }
        }
        command => command,
    };

    let change_content = |text: &mut String, fields: &mut String| -> Result<(), ChatRefusal> {
        let changed = IncomingMessage {
            text: changes.text.clone().unwrap_or_else(|| text.clone()),
            fields: changes.fields.as_deref().map_or_else(|| Ok(fields.clone()), payload::parse_custom_fields)?,
            mid: None,
        };
        let checked = rules.check(changed)?;
        *text = checked.text;
        *fields = checked.fields;
        Ok(())
    };

    let changes_emoji = changes.emoji.is_some();
    let changes_content = changes.text.is_some() || changes.fields.is_some();
    let result = match &mut command {
        Command::Publish { text, .. } if !changes_emoji => change_content(text, &mut String::new()),
        Command::PublishObject { text, fields, .. } | Command::Edit { text, fields, .. } if !changes_emoji => {
            change_content(text, fields)
        }
        Command::Direct { message, .. } if !changes_emoji => change_content(&mut message.text, &mut message.fields),
        Command::React { emoji, .. } if changes_emoji && !changes_content => {
            let new_emoji = changes.emoji.as_deref().and_then(|json| serde_json::from_str::<String>(json).ok());
            let parsed = payload::parse_emoji(&new_emoji.unwrap_or_default());
            parsed.map(|parsed| *emoji = parsed).map_err(ChatRefusal::invalid_request)
        }
        _ => Err(ChatRefusal::invalid_request(
            "only a message or an edit has text and fields, and only a reaction an emoji",
        )),
    };
    result.map_err(|refusal| format!("the change in a response cannot be used: {}", refusal.message))?;
    Ok(command)
}
