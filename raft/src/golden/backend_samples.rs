//! Golden samples of the commands and values for the application's backend: webhooks, events, posts and room data.

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace as ns, sample_room as room, sample_session_epoch, sample_user as user},
};
use crate::{
    command::{
        ClusterEvent, ClusterEventKind, Command, DirectMessage, EventId, MemberRoom, MessageChange, MessageEdit,
        Position, Reaction, Reactions, ReadMark, RoomEntry, RoomEntryBody, UnseatReason, WebhookSubscription,
    },
    events::{EventBuffer, EventScope},
    state::{Outbox, RoomData},
};

const POSITION: Position = Position(812);
const EVENT_ID: EventId = EventId { position: POSITION, index: 2 };

fn subscription() -> WebhookSubscription {
    WebhookSubscription { types: ["message".to_owned()].into(), bytes_max: 1 << 20 }
}

pub fn sample_backend_commands() -> Vec<Command> {
    let message =
        Box::new(DirectMessage { to: user(), name: None, text: "1".into(), fields: String::new(), mid: None });
    let direct = Command::Direct { by: sample_session_epoch(), message: message.clone() };
    vec![
        Command::DeclareWebhook(Some(subscription())),
        Command::AckWebhook(EVENT_ID),
        Command::Rewritten { message: Box::new(direct), original: vec![u64::MAX / 3] },
        Command::PostDirect { ns: ns(), user: user(), as_server: true, message },
        Command::SetRoomData { ns: ns(), room: room(), data: Some("{}".into()) },
    ]
}

pub fn sample_skip_command() -> Command {
    Command::SkipWebhookEvent(EVENT_ID)
}

pub fn sample_edit_command() -> Command {
    let edit = MessageEdit { message: POSITION, text: "2".into(), fields: r#""done":true"#.into(), revision: Some(3) };
    Command::PostEdit { ns: ns(), room: room(), edit: Box::new(edit) }
}

#[test]
fn cluster_events_match_golden_files() {
    use ClusterEventKind::*;
    let what = RoomEntryBody::Message { text: "1".into(), mid: None };
    let entry = RoomEntry { position: POSITION, at: 5, user: user(), what };
    let reactions = Reactions { counts: vec![("+".into(), 2)], mine: Some(vec!["+".into()]) };
    let cause = Some(Reaction { user: user(), emoji: "+".into(), removed: false });
    let edit = MessageChange::Edited { message: entry.clone(), reactions: reactions.clone() };
    check_golden_variants(
        "message_change",
        vec![edit.clone(), MessageChange::Reacted { message: POSITION, reactions, cause }],
    );
    let sid = sample_session_epoch().sid;
    let conversation = MemberRoom::Conversation { room: room(), with: None };
    let kinds = vec![
        Attached { ns: ns(), user: user(), sid: sid.clone(), node: 7, resumed: true, gap_ms: Some(54) },
        Detached { ns: ns(), user: user(), sid, why: UnseatReason::Lost },
        Entry { ns: ns(), room: room(), entry: entry.clone() },
        Changed { ns: ns(), room: room(), change: Box::new(edit) },
        Membership { ns: ns(), user: user(), room: conversation, id: POSITION, joined: true },
        Blocked { ns: ns(), user: user(), other: user(), removed: false },
        Up(7),
        Down(7),
        Draining(7, true),
        Leader { term: 3, node: Some(7) },
        Online { ns: ns(), user: user() },
        Offline { ns: ns(), user: user(), since: POSITION },
        Read(ReadMark { ns: ns(), user: user(), room: room(), message: POSITION }),
        RoomDeleted { ns: ns(), room: room() },
        UserDeleted(user()),
        ByOperator(Box::new(Entry { ns: ns(), room: room(), entry })),
        Muted { ns: ns(), room: room(), user: user(), mute: Some(super::team_samples::SAMPLE_MUTE) },
        ProfileChanged { ns: ns(), user: user() },
        RoomChanged { ns: ns(), room: room() },
    ];
    check_golden_variants("cluster_event_kind", kinds);
    let event = ClusterEvent { position: POSITION, at: 5, kind: Up(7), direct: Some(vec![user()]) };
    check_golden_body("state_outbox_event", vec![(2_u64, event.clone())]);
    let buffer = EventBuffer::empty_at(Position(800));
    buffer.append(POSITION, vec![event]);
    check_golden_body("backfill_page", vec![buffer.backfill_page(EventScope::All, POSITION)]);
}

#[test]
fn outbox_and_room_data_match_golden_files() {
    let subscriptions = [(7, subscription())].into();
    let acked = EventId::default();
    check_golden_body(
        "state_outbox",
        vec![Outbox {
            subscriptions,
            events: 3,
            bytes: 400,
            acked,
            deleted: EVENT_ID,
            dropped: 9,
            last_deletion: POSITION,
            has_deferred_compaction: true,
        }],
    );
    check_golden_body("state_room_data", vec![RoomData { changed: POSITION, json: Some("{}".into()) }]);
}
