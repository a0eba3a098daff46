//! Recognizes CSV cells that a spreadsheet or database tool has altered. Each function takes a cell encoded as JSON.

use super::field_map::Field;

/// True for a cell such as `"1.2E+18"`, which is how a spreadsheet saves a long number.
pub fn is_rounded(json: &str) -> bool {
    let has_exponent = json.contains("E+") || json.contains("e+");
    has_exponent && content(json).replace(',', ".").parse::<f64>().is_ok()
}

/// Strips an exporter's decoration from an id: mongoexport writes `ObjectId(…)`, and pandas writes `7.0` for `7`.
pub fn plain_id(json: &str) -> Option<&str> {
    object_id(json).or_else(|| whole_number_with_point(json))
}

pub fn object_id(json: &str) -> Option<&str> {
    let id = content(json).strip_prefix("ObjectId(")?.strip_suffix(')')?;
    id.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(id)
}

/// Returns a warning if the cell is probably not what the user intended.
pub fn doubt(field: Field, json: &str) -> Option<&'static str> {
    match (field, json) {
        (Field::User, "null") => Some("the user is empty, so the message is imported as a server message"),
        (_, r#""NULL""#) => Some("NULL is imported as literal text; if it means no value, export an empty cell"),
        (Field::Text, r##""#NAME?""##) => {
            Some("the text is #NAME?, which means that a spreadsheet mistook it for a formula")
        }
        (Field::User | Field::Room, _) if whole_number_with_point(json).is_some() => {
            Some("a name such as 7.0 is not the name 7; if it is an id, export the column as text")
        }
        _ => None,
    }
}

fn whole_number_with_point(json: &str) -> Option<&str> {
    content(json).strip_suffix(".0").filter(|digits| digits.parse::<u64>().is_ok())
}

fn content(json: &str) -> &str {
    json.trim_matches('"').trim()
}
