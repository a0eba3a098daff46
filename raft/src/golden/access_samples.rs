//! Golden samples for level 8: the access rule, user events, presence changes and the authors of trimmed messages.

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace, sample_room, sample_session_epoch, sample_user},
};
use crate::{
    command::{Command, MemberRoom, Position, ReactionFilter, UserChange, UserEvent},
    state::{AuthorDigests, ConversationUser, UserEventLog},
};

pub fn sample_access_commands() -> Vec<Command> {
    let filter = Box::new(ReactionFilter { emoji: Some("👍".to_owned()), user: Some(sample_user()) });
    vec![
        Command::UndoEnter { by: sample_session_epoch(), room: sample_room() },
        Command::DeleteTrimmed { ns: sample_namespace(), room: sample_room(), message: Position(812) },
        Command::RemoveReactions { ns: sample_namespace(), room: sample_room(), message: Position(812), filter },
        Command::EnsureProfile(sample_session_epoch()),
    ]
}

#[test]
fn access_state_values_match_golden_files() {
    let joined = Position(500);
    let position = Position(900);
    let room = MemberRoom::Ordinary { room: sample_room(), is_granted: true };
    let conversation = MemberRoom::Conversation { room: sample_room(), with: Some(sample_user()) };
    check_golden_variants("state_member_room", vec![room.clone(), conversation]);
    let blocked = UserChange::Blocked { user: sample_user(), removed: true };
    check_golden_body("state_user_event", vec![UserEvent { position, change: blocked.clone() }]);
    let changes = vec![
        UserChange::Joined(room.clone()),
        UserChange::Left { room, joined, last_message: Position(812), is_room_deleted: false },
        UserChange::Removed { room: sample_room(), sid: Some(sample_session_epoch().sid) },
        UserChange::Granted(sample_room()),
        UserChange::OtherUserDeleted(sample_room()),
        blocked,
        UserChange::Muted { room: sample_room(), is_granted: true, mute: Some(super::team_samples::SAMPLE_MUTE) },
    ];
    check_golden_variants("state_user_change", changes);
    check_golden_body("state_user_event_log", vec![UserEventLog { next: 1001, floor: joined }]);
    check_golden_body(
        "state_conversation_user",
        vec![ConversationUser { has_written: true, visibility_changed: position }],
    );
    check_golden_body("state_presence_index", vec![(position, sample_user())]);
    check_golden_body(
        "state_author_digests",
        vec![AuthorDigests { number: 3, after: joined, digests: vec![(position, u64::MAX)] }],
    );
}
