//! `moim user import-profiles`: sets the profiles in a JSON file. The whole file is checked before the first request.

use std::{io, path::Path};

use http::Method;
use moim_raft::command::User;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{bad_lines::BadLines, objects::Objects};
use crate::{
    admin::{PROFILES_PER_REQUEST_MAX, checked_profile},
    cli::{
        CliError,
        admin_client::AdminConnectionArgs,
        data::file_argument::{input_name, open_input},
    },
    json::name_from_json,
    socketio::invalid_name_message,
};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    user: Box<RawValue>,
    info: Box<RawValue>,
}

#[derive(Serialize)]
struct Batch<'a> {
    profiles: &'a [Profile],
}

/// Posts the profiles to `path`, and returns their number.
pub async fn import_profiles(file: &Path, path: &str, admin: AdminConnectionArgs) -> Result<usize, CliError> {
    let mut bad_lines = BadLines::default();
    let profiles = read_profiles(file, &mut bad_lines)
        .map_err(|error| CliError::Usage(format!("cannot read {}: {error}", input_name(file).display())))?;
    bad_lines.into_result()?;

    let mut admin = admin.open_client_for_change().await?;
    for profiles in profiles.chunks(PROFILES_PER_REQUEST_MAX) {
        let body = serde_json::to_vec(&Batch { profiles }).map_err(CliError::failed)?;
        admin.send_idempotent::<IgnoredAny>(Method::POST, path, body.into()).await?;
    }
    Ok(profiles.len())
}

fn read_profiles(file: &Path, bad_lines: &mut BadLines) -> io::Result<Vec<Profile>> {
    let mut objects = Objects::open_json(open_input(file)?)?;
    let mut profiles = Vec::new();
    while !bad_lines.are_too_many()
        && let Some((line, json)) = objects.next_object()?
    {
        match json.and_then(|json| parse_profile(&json)) {
            Ok(profile) => profiles.push(profile),
            Err(why) => bad_lines.report(format_args!("{}:{line}", input_name(file).display()), why),
        }
    }
    Ok(profiles)
}

fn parse_profile(json: &str) -> Result<Profile, String> {
    let Profile { user, info } = serde_json::from_str(json)
        .map_err(|error| format!(r#"expected an object such as {{"user":"ada","info":{{"name":"Ada"}}}}: {error}"#))?;
    let name = name_from_json(user.get()).map_err(|json_type| format!("user is {json_type} instead of text"))?;
    User::new(&name).ok_or_else(|| invalid_name_message("a user's name", &name))?;
    let minified = checked_profile(info.get())?.unwrap_or_else(|| "null".to_owned());
    Ok(Profile { user, info: RawValue::from_string(minified).map_err(|error| error.to_string())? })
}
