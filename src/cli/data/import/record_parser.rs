//! Parses one JSON object from an import file into a [`Record`], with errors that say how to fix the file.
//!
//! Each [`Field`] comes from one *member* (name and value) of the object. The other members are *extra fields*.

use clap::Args;
use moim_raft::{
    command::{Namespace, Room, User, normalize_name},
    propose::TEXT_BYTES_MAX,
};

use super::{
    backslashes::{self, Backslashes},
    cells,
    extended_json::unwrap_scalar,
    extra_fields::ExtraFields,
    field_choices::{ChoiceOptions, FieldChoices},
    field_map::{Case, Field, FieldMap, Member},
    record::{Location, Record},
    time::TimeOptions,
    warnings::Warnings,
};
use crate::{
    admin::import_types::{check_imported_room, parse_source_id},
    json::{JSON_TOO_DEEP_MESSAGE, RawJsonObject, is_nested_too_deep, minify_json, name_from_json},
    socketio::invalid_name_message,
};

#[derive(Args)]
pub struct ParseOptions {
    /// Namespace for messages without "ns"
    #[arg(long, value_name = "NS", default_value = "/")]
    ns: String,
    /// Room for messages without "room"
    #[arg(long, value_name = "ROOM")]
    room: Option<String>,
    #[command(flatten)]
    pub map: FieldMap,
    #[command(flatten)]
    pub choices: ChoiceOptions,
    #[command(flatten)]
    time: TimeOptions,
}

impl ParseOptions {
    pub fn are_default(&self) -> bool {
        self.ns == "/"
            && self.room.is_none()
            && self.map == FieldMap::default()
            && self.choices == ChoiceOptions::default()
            && self.time == TimeOptions::default()
    }
}

pub struct RecordParser<'a> {
    options: &'a ParseOptions,
    is_csv: bool,
    /// Required fields that no object has contained yet: the text, and those given with `--map`.
    unmatched_fields: Vec<Field>,
    choices: FieldChoices,
    backslashes: Backslashes,
    warnings: Warnings,
}

impl<'a> RecordParser<'a> {
    pub fn new(options: &'a ParseOptions, is_csv: bool) -> Self {
        let unmatched_fields = options.map.mapped_fields().chain([Field::Text]).collect();
        Self {
            options,
            is_csv,
            unmatched_fields,
            choices: FieldChoices::new(&options.choices),
            backslashes: Backslashes::Absent,
            warnings: Warnings::default(),
        }
    }

    pub fn parse(&mut self, Location { line, index }: Location, json: &str) -> Result<Record, String> {
        let object: RawJsonObject =
            serde_json::from_str(json).map_err(|error| describe_bad_json(line, json, &error))?;
        self.backslashes.observe(line, json, self.is_csv);

        let ns = self.match_field(Field::Ns, line, &object)?;
        let room = self.match_field(Field::Room, line, &object)?;
        let user = self.match_field(Field::User, line, &object)?;
        let text = self.match_field(Field::Text, line, &object)?;
        let time = self.match_field(Field::Time, line, &object)?;
        let id = self.match_field(Field::Id, line, &object)?;

        // Replies refer to the id, or to Slack's `ts`, so these two also become custom fields.
        let (ts, other_time) =
            if time.is_some_and(|time| time.name == Some("ts")) { (time, None) } else { (None, time) };
        let extra_fields = ExtraFields {
            map: &self.options.map,
            choices: &mut self.choices,
            is_csv: self.is_csv,
            consumed: &[ns, room, user, text, other_time].map(|member| Some(member?.json)),
            references: &[id, ts].map(non_null_json),
        };
        let fields = extra_fields.collect(&object);

        let ns = self.parse_name(Field::Ns, ns, &object, Namespace::new)?;
        let room = self.parse_name(Field::Room, room, &object, Room::new)?;
        let user = match user {
            Some(Member { json: "null", .. }) => User::SERVER,
            _ => self.parse_name(Field::User, user, &object, User::new)?,
        };
        let time = non_null_json(time).ok_or_else(|| describe_missing(Field::Time, &self.options.map, &object))?;
        let micros = self.parse_time(line, time)?;
        let record = Record {
            room: (ns, room),
            user,
            text: minify_json(non_null_json(text).unwrap_or("\"\"")),
            micros,
            line,
            index,
            id: non_null_json(id).and_then(|json| self.parse_id(json)),
            fields,
        };
        if !self.is_csv && non_null_json(text).is_none() {
            self.warnings.add(line, "the message has no text, so it is imported with an empty one");
        }
        check_record(&record)?;
        Ok(record)
    }

    /// Fails if no object contained the text or a `--map` field, because the name is then probably wrong.
    pub fn check_fields_matched(&self) -> Result<(), String> {
        let Some(&field) = self.unmatched_fields.first() else { return Ok(()) };
        if !self.options.map.is_mapped(field) {
            return Err(format!("\"{field}\" is missing from every line; name its field with --map {field}=NAME"));
        }
        let flags: Vec<_> = self.options.map.names(field).map(|name| format!("--map {field}={name}")).collect();
        Err(format!("no line matches {}", flags.join(" or ")))
    }

    pub fn finish(mut self) -> (Warnings, FieldChoices) {
        if let Backslashes::Doubled { first_line } = self.backslashes {
            let effect = "Otherwise, line breaks are imported as a literal \\n";
            self.warnings.add(first_line, &format!("{}. {effect}", backslashes::CAUSE));
        }
        (self.warnings, self.choices)
    }

    /// Finds the member that supplies `field`, records the field as matched, and warns if the member looks suspicious.
    fn match_field<'o>(
        &mut self,
        field: Field,
        line: u64,
        object: &'o RawJsonObject,
    ) -> Result<Option<Member<'o>>, String> {
        let Some(member) = self.options.map.find(field, object) else { return Ok(None) };
        self.unmatched_fields.retain(|unmatched| *unmatched != field);

        if self.falls_back_to_default(field, member, line, object) {
            return Ok(None);
        }

        if self.is_csv
            && let Some(warning) = cells::doubt(field, member.json)
        {
            self.warnings.add(line, warning);
        }
        match member.case {
            Case::Ambiguous if field == Field::Id && !self.options.map.is_mapped(field) => Ok(None),
            Case::Ambiguous => Err(format!(
                "\"{field}\" matches several names that differ only in case; choose one with --map {field}=NAME"
            )),
            _ if self.is_csv && field != Field::Text && cells::is_rounded(member.json) => Err(format!(
                "\"{field}\" is {:.60}, which a spreadsheet has rounded; import the original file, or open it with this \
                 column as text",
                member.json
            )),
            _ => Ok(Some(member)),
        }
    }

    /// True if `--ns` or `--room` applies although `member` matches the field. Warns if the user may not expect that.
    fn falls_back_to_default(&mut self, field: Field, member: Member<'_>, line: u64, object: &RawJsonObject) -> bool {
        if self.default_name(field).is_none() || self.options.map.is_mapped(field) {
            return false;
        }
        // An object is either a name in MongoDB's Extended JSON or, in a Slack export, the description of a call.
        let is_room_object = field == Field::Room && member.json.starts_with('{');
        let is_slack_call = is_room_object && unwrap_scalar(member.json).starts_with('{');
        if is_slack_call {
            return true;
        }

        // Older releases ignored a name in another letter case, or a room in Extended JSON, and used the default. A
        // line that they could import must still go to the same room, or a second import would duplicate it.
        let was_ignored = member.case != Case::Exact || is_room_object;
        if was_ignored && self.older_releases_could_import(object) {
            let name = member.name.unwrap_or_default();
            let advice = format!("to use it in place of --{field}, add --map {field}={name}");
            self.warnings.add(line, &format!("\"{name}\" counts as an extra field; {advice}"));
            return true;
        }
        false
    }

    /// True if a JSON line is a complete message without case-insensitive matching or Extended JSON.
    fn older_releases_could_import(&self, object: &RawJsonObject) -> bool {
        let exact = |field| self.options.map.find(field, object).filter(|member| member.case == Case::Exact);
        let is_plain = |field| exact(field).is_some_and(|member| !member.json.starts_with('{'));
        let has_room = self.options.room.is_some() || is_plain(Field::Room);
        // A message without text counts too, so that it goes to the same room as its neighbours.
        let is_text_exact = self.options.map.find(Field::Text, object).is_none_or(|text| text.case == Case::Exact);
        !self.is_csv && has_room && is_plain(Field::User) && is_plain(Field::Time) && is_text_exact
    }

    fn default_name(&self, field: Field) -> Option<&str> {
        match field {
            Field::Ns => Some(self.options.ns.as_str()),
            Field::Room => self.options.room.as_deref(),
            _ => None,
        }
    }

    fn parse_name<T>(
        &self,
        field: Field,
        member: Option<Member<'_>>,
        object: &RawJsonObject,
        new_if_valid: fn(String) -> Option<T>,
    ) -> Result<T, String> {
        let name = match non_null_json(member) {
            Some(json)
                if self.is_csv
                    && let Some(id) = cells::object_id(json) =>
            {
                id.to_owned()
            }
            Some(json) => decode_name(field, json)?,
            None => {
                let missing = || describe_missing(field, &self.options.map, object);
                self.default_name(field).ok_or_else(missing)?.to_owned()
            }
        };
        let name = normalize_name(&name).unwrap_or(name);
        new_if_valid(name.clone()).ok_or_else(|| invalid_name_message(&format!("\"{field}\""), &name))
    }

    fn parse_id(&self, json: &str) -> Option<String> {
        if self.is_csv
            && let Some(id) = cells::plain_id(json)
        {
            return Some(id.to_owned());
        }
        parse_source_id(json)
    }

    fn parse_time(&mut self, line: u64, json: &str) -> Result<u64, String> {
        let time = self.options.time.parse(json)?;
        if time.is_ambiguous {
            let warning = "this time occurred twice, because the clocks were set back, so the earlier one is used; \
                           export times in UTC to tell them apart";
            self.warnings.add(line, warning);
        }
        Ok(time.micros)
    }
}

fn non_null_json(member: Option<Member<'_>>) -> Option<&str> {
    member.map(|member| member.json).filter(|json| *json != "null")
}

/// Rejects a message that no cluster would accept.
fn check_record(record: &Record) -> Result<(), &'static str> {
    let (_, room) = &record.room;
    check_imported_room(room)?;
    if record.bytes() > TEXT_BYTES_MAX {
        Err("the message is too large for any limits.text; shorten it")
    } else if is_nested_too_deep(&record.text) || is_nested_too_deep(record.field_members()) {
        Err(JSON_TOO_DEEP_MESSAGE)
    } else {
        Ok(())
    }
}

fn decode_name(field: Field, json: &str) -> Result<String, String> {
    match unwrap_scalar(json) {
        // Database ids may have more digits than a JavaScript number can hold.
        digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(digits.to_owned()),
        json if json.starts_with('{') => {
            Err(format!("\"{field}\" is an object; select one of its fields, as in --map {field}={field}.name"))
        }
        json => name_from_json(json).map_err(|other| format!("\"{field}\" is {other}; expected a name in quotes")),
    }
}

fn describe_missing(field: Field, map: &FieldMap, object: &RawJsonObject) -> String {
    let advice = if object.get("messages").is_some_and(|json| json.starts_with('[')) {
        "to import this object's \"messages\" array, extract it with \"jq -c .messages[] FILE\"".to_owned()
    } else if map.is_mapped(field) || map.find(field, object).is_some() {
        format!("this line has no value in {}", map.names(field).collect::<Vec<_>>().join(" or "))
    } else {
        let alternative = if field == Field::Room { ", or add --room" } else { "" };
        format!("name its field with --map {field}=NAME{alternative}")
    };
    format!("\"{field}\" is missing; {advice}")
}

/// serde counts lines from the start of the object, so this replaces its line number with the file's.
fn describe_serde_error(first_line: u64, error: &serde_json::Error) -> String {
    let position = match error.line() as u64 {
        0 | 1 => " at ".to_owned(),
        line_in_object => format!(" at line {} ", first_line + line_in_object - 1),
    };
    error.to_string().replace(&format!(" at line {} ", error.line()), &position)
}

fn describe_bad_json(line: u64, json: &str, error: &serde_json::Error) -> String {
    let cause = if json.starts_with('[') {
        "it is a JSON array; write one object for each message".to_owned()
    } else if !json.starts_with('{') {
        format!("it begins with `{json:.30}`; remove headings, comments and row counts")
    } else if json.contains("}\r{") {
        "the lines end with CR; save the file with LF or CRLF".to_owned()
    } else if backslashes::has_doubled_quote_escape(json) {
        backslashes::CAUSE.to_owned()
    } else if error.is_eof() {
        "the line is cut short".to_owned()
    } else {
        describe_serde_error(line, error)
    };
    format!("this is not a JSON object: {cause:.200}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn options(flags: &str) -> ParseOptions {
        #[derive(Parser)]
        struct Command {
            #[command(flatten)]
            options: ParseOptions,
        }
        Command::parse_from(["import"].into_iter().chain(flags.split_whitespace())).options
    }

    fn parse(flags: &str, json: &str) -> Result<Record, String> {
        RecordParser::new(&options(flags), false).parse(Location::default().next(1), json)
    }

    #[test]
    fn fields_are_found_in_other_cases_by_mappings_and_in_extended_json() {
        // Every line describes the same message. "x" and 1 are decoys, which must lose to a better match.
        for (flags, json) in [
            ("--room x", r#"{"Room":"r","USER":"u","Text":"t","TimeStamp":1512085950,"ID":7}"#),
            ("", r#"{"Room":"x","room":"r","user":"u","User":"x","text":"t","Time":1,"at":1512085950,"id":"7"}"#),
            ("", r#"{"room":{"$oid":"r"},"user":{"$oid":"u"},"text":"t","at":1512085950,"_id":{"$numberLong":"7"}}"#),
            (
                "--map room=a.b --map user=user --map user=by.bot.name --map id=n",
                r#"{"a.b":"r","user":null,"by":{"Bot":{"name":"u"}},"text":"t","at":1512085950,"id":1,"n":7.0}"#,
            ),
        ] {
            let Record { room: (_, room), user, text, micros, id, .. } = parse(flags, json).unwrap();
            assert_eq!((room.as_str(), user.as_str(), &*text), ("r", "u", "\"t\""), "{json}");
            assert_eq!((micros, id.as_deref()), (1_512_085_950_000_000, Some("7")), "{json}");
        }
    }

    #[test]
    fn line_that_older_releases_could_import_keeps_the_default_room() {
        let options = options("--room general --keep Room --keep NS");
        let mut parser = RecordParser::new(&options, false);
        let json = r#"{"Room":"r","NS":"/x","user":"u","text":"t","at":1512085950}"#;
        let Record { room: (ns, room), fields, .. } = parser.parse(Location::default(), json).unwrap();
        assert_eq!((ns.as_str(), room.as_str()), ("/", "general"));
        assert_eq!(fields.unwrap(), r#"{"original_Room":"r","NS":"/x"}"#);
        assert!(parser.finish().0.lines().any(|line| line.contains("--map room=Room")));
    }

    #[test]
    fn csv_ids_lose_their_decoration_and_doubtful_cells_get_warnings() {
        let options = options("");
        let mut parser = RecordParser::new(&options, true);
        for id in ["7.0", "ObjectId(7)"] {
            let json = format!(r#"{{"room":"ObjectId(a1)","user":"5.0","text":"NULL","at":"1512085950","id":"{id}"}}"#);
            let Record { room: (_, room), user, id, .. } = parser.parse(Location::default().next(2), &json).unwrap();
            assert_eq!((room.as_str(), user.as_str(), id.as_deref()), ("a1", "5.0", Some("7")));
        }
        let warnings: String = parser.finish().0.lines().collect();
        assert!(warnings.contains("line 2 and 1 other: NULL"), "the text NULL is doubtful: {warnings}");
        assert!(warnings.contains("not the name 7"), "the user 5.0 is doubtful: {warnings}");
    }

    #[test]
    fn no_key_is_stored_twice() {
        let json = r#"{"user":"u","text":"","at":1512085950,"id":1,"a":2,"a":3,"fields":{"original_id":4,"a":5}}"#;
        let fields = parse("--room r --keep a", json).unwrap().fields.unwrap();
        assert_eq!(fields, r#"{"original_original_id":1,"original_a":3,"original_id":4,"a":5}"#);
    }

    #[test]
    fn rounded_number_is_refused_in_csv_and_is_not_an_id_in_json() {
        let json = |member| format!(r#"{{"room":"r","user":"u","text":"1.2E+18","at":1512085950,{member}}}"#);
        let as_csv = |member| RecordParser::new(&options(""), true).parse(Location::default(), &json(member));
        for member in [r#""id":"1.2E+18""#, r#""user":"1,2E+18""#, r#""at":"1.71456E+12""#] {
            assert!(as_csv(member).unwrap_err().contains("rounded"), "{member}");
        }
        assert_eq!(as_csv(r#""id":"1e18""#).unwrap().id.unwrap(), "1e18", "spreadsheets write a plus sign");
        assert_eq!(parse("", &json(r#""id":1.2e+18"#)).unwrap().id, None);
    }

    #[test]
    fn references_and_explicit_fields_are_kept_and_reserved_names_are_escaped() {
        let json =
            r#"{"user":42,"text":"\u00e9","ts":"1512085950.000216","ID":12345678901234567890,"fields":{"n": 1.0}}"#;
        let record = parse("--room general", json).unwrap();
        assert_eq!((record.room.1.as_str(), record.user.as_str(), &*record.text), ("general", "42", "\"é\""));
        assert_eq!(record.fields.unwrap(), r#"{"ts":"1512085950.000216","original_ID":12345678901234567890,"n":1.0}"#);
    }

    #[test]
    fn slack_call_and_name_that_looks_escaped_are_extra_fields() {
        let json = r#"{"user":1234567890123456789,"text":"","time":1512085950,"room":{},"id":1,"original_id":2}"#;
        let record = parse("--room general --keep room --keep original_id", json).unwrap();
        assert_eq!((record.room.1.as_str(), record.user.as_str()), ("general", "1234567890123456789"));
        assert_eq!(record.fields.unwrap(), r#"{"original_room":{},"original_original_id":1,"original_id":2}"#);
    }

    #[test]
    fn bad_line_names_its_cause() {
        for (json, cause) in [
            ("[{}]", "JSON array"),
            ("(3 rows)", "row counts"),
            ("{}\r{}", "end with CR"),
            (r#"{"text":"say \\"hi\\""}"#, "backslashes"),
            (r#"{"name":"a","messages":[{}]}"#, "jq -c .messages[]"),
            (r#"{"room":"a","User":"b","USER":"c"}"#, "--map user="),
            ("{\n\"room\" 1}", "at line 2 column 8"),
            (r#"{"room":"moim:x","user":"b","text":"","time":1512085950}"#, "another room"),
            (r#"{"room":"a","#, "cut short"),
            (r#"{"room":"a",,}"#, "at column 13"),
            ("{}", "\"room\" is missing"),
            (r#"{"room":""}"#, "is empty"),
            (r#"{"room":"a"}"#, "\"user\" is missing"),
            (r#"{"room":"a","user":{}}"#, "\"user\" is an object"),
            (r#"{"room":"a","user":"b","text":""}"#, "\"time\" is missing"),
        ] {
            let why = parse("", json).unwrap_err();
            assert!(why.contains(cause), "{json}: {why}");
        }
    }
}
