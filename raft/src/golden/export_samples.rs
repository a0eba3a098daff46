//! Golden samples of the command and rows used to import an export.

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace as ns, sample_room as room, sample_user as user},
};
use crate::{
    command::{
        Command, ExportRecord, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, Position,
        RecordImport, RoomItem, UserItem,
    },
    state::record_import::origin::RoomOrigin,
};

const SAMPLE_TIME: u64 = 1_512_085_950_000;

pub fn sample_record_import_command() -> Command {
    let import = RecordImport {
        position: Position(900),
        resumes: false,
        skips_conflicts: true,
        continues: false,
        records: sample_records(),
    };
    Command::ImportRecords(import.into())
}

fn sample_records() -> Vec<ExportRecord> {
    let about = ExportedRoom {
        digest: 7,
        data: Some("7".to_owned()),
        conversation: Some(ExportedConversation { users: vec![user()], guests: vec![], writers: Some(vec![user()]) }),
        floor: Position(1),
        changes_floor: Some(Position(2)),
        reactions_closed: Position(3),
        imported: 4,
        imported_ranges: vec![(Position(5), Position(9))],
    };
    vec![
        ExportRecord::Room { ns: ns(), room: room(), about: about.into() },
        ExportRecord::InRoom { ns: ns(), room: room(), item: RoomItem::ImportKeys(Vec::new()) },
        ExportRecord::OfUser { ns: ns(), user: user(), item: UserItem::Grant(room()) },
        ExportRecord::Ban { user: user(), until: Some(SAMPLE_TIME), reason: "spam".to_owned() },
    ]
}

#[test]
fn export_records_match_golden_files() {
    let message = ExportedMessage {
        id: Position(812),
        at: SAMPLE_TIME,
        user: user(),
        text: r#""hello""#.to_owned(),
        fields: r#""type":"note""#.to_owned(),
        mid: Some("m".to_owned()),
        edited: Some(SAMPLE_TIME + 1),
        revision: Some(2),
        reactions: vec![ExportedReaction { emoji: "x".to_owned(), count: 1, users: vec![user()] }],
    };
    let room_items = vec![
        RoomItem::Deletion { position: Position(813), at: SAMPLE_TIME, message: Position(811) },
        RoomItem::Message(message),
        RoomItem::Reaction { message: Position(812), user: user(), emoji: "x".to_owned() },
        RoomItem::Member { user: user(), joined: Position(810), at: Some(SAMPLE_TIME) },
        RoomItem::ImportKeys(vec![(SAMPLE_TIME, 7)]),
        RoomItem::HiddenHistory(Position(809)),
        RoomItem::Mute(user(), super::team_samples::SAMPLE_MUTE),
    ];
    let user_items = vec![
        UserItem::Grant(room()),
        UserItem::ReadMark { room: room(), message: Position(812) },
        UserItem::Block(user()),
        UserItem::Profile { info: "null".to_owned(), seen: Some(SAMPLE_TIME) },
        UserItem::OperatorProfile(r#""Ada""#.to_owned()),
    ];
    check_golden_variants("export_record", sample_records());
    check_golden_variants("export_room_item", room_items);
    check_golden_variants("export_user_item", user_items);
    let origin = RoomOrigin {
        digest: 7,
        export: Position(900),
        first: Some(Position(811)),
        begun_at: Position(950),
        completed_at: Some(Position(990)),
    };
    check_golden_body("state_room_origin", vec![origin]);
}
