//! Describes the privacy effects of the settings, for `moim config check`: who can read what, and for how long.

use std::time::Duration;

use crate::{
    auth::Authenticator,
    auth::rights::USER_PATTERN_PREFIX,
    config::{Ability, Auth, ExplicitDefaults, FullConfig, History, value},
};

const EVERY_ROOM: &str = "EVERY room";
const ADDED_ROOMS: &str = "the rooms to which your backend adds its user";

/// Returns one line per topic, such as users or rooms. Each begins with its topic and names the relevant settings.
pub fn config_summary(config: &FullConfig) -> Vec<String> {
    let mut lines = Vec::new();
    // Without `auth`, the node has no chat.
    if let Some(auth) = config.auth {
        lines.extend([describe_users(config, auth), describe_namespaces(config, auth), describe_rooms(config, auth)]);
        lines.extend(describe_read_only_rooms(config, auth));
        lines.push(describe_abilities(config, auth));
        lines.push(describe_history(&config.history));
    }
    if !config.workers.namespaces.is_empty() {
        let namespaces = config.workers.namespaces.join(", ");
        lines.push(format!("Workers: your app decides who connects to {namespaces} (workers.namespaces)."));
    }
    lines.push(describe_admin_port(config));
    lines
}

fn describe_users(config: &FullConfig, auth: Auth) -> String {
    let who = match auth {
        Auth::Open => "anybody can connect, under any name (auth)",
        Auth::Jwt if config.jwt.guests => "anybody can connect as a guest, and users with a signed token (jwt.guests)",
        Auth::Jwt => "a client needs a signed token (jwt.keys)",
        Auth::Hook => "your backend decides who connects (hook.url)",
    };
    format!("Users: {who}.")
}

/// Describes the clients that get a `[rights]` setting because their token lacks `claim`, or the hook omits `field`.
fn clients_without(config: &FullConfig, auth: Auth, claim: &str, field: &str) -> String {
    match auth {
        Auth::Open => "every client".to_owned(),
        Auth::Jwt if config.jwt.guests => format!("a guest, or a token without the \"{claim}\" claim,"),
        Auth::Jwt => format!("a token without the \"{claim}\" claim"),
        Auth::Hook => format!("a client for which your backend returns no \"{field}\""),
    }
}

fn describe_namespaces(config: &FullConfig, auth: Auth) -> String {
    let clients = clients_without(config, auth, &config.jwt.namespaces_claim, "namespaces");
    let namespaces = match &config.rights.namespaces[..] {
        [] => "every namespace".to_owned(),
        listed => listed.join(", "),
    };
    format!("Namespaces: {clients} can connect to {namespaces} (rights.namespaces).")
}

fn describe_rooms(config: &FullConfig, auth: Auth) -> String {
    let clients = clients_without(config, auth, &config.jwt.rooms_claim, "rooms");
    let rooms = match describe_room_patterns(config, &config.rights.rooms).as_deref() {
        None => format!("only {ADDED_ROOMS}"),
        Some(EVERY_ROOM) => EVERY_ROOM.to_owned(),
        Some(rooms) => format!("{rooms}, and {ADDED_ROOMS}"),
    };
    let is_checked = config.backend.check.iter().any(|event| event == "join");
    let check = if is_checked { " Your backend checks each join (backend.check)." } else { "" };
    format!("Rooms: {clients} can read and write {rooms} (rights.rooms).{check}")
}

fn describe_read_only_rooms(config: &FullConfig, auth: Auth) -> Option<String> {
    let clients = clients_without(config, auth, &config.jwt.read_claim, "read");
    let rooms = describe_room_patterns(config, &config.rights.read)?;
    Some(format!("Read-only rooms: {clients} can also read {rooms} (rights.read)."))
}

/// True for a pattern that names users for direct conversations, and opens no room.
fn is_user_pattern(config: &FullConfig, pattern: &str) -> bool {
    config.can.contains(&Ability::Direct) && pattern.starts_with(USER_PATTERN_PREFIX)
}

/// Describes the rooms that these patterns open, or returns `None` if there are none.
fn describe_room_patterns(config: &FullConfig, patterns: &[String]) -> Option<String> {
    let rooms: Vec<_> =
        patterns.iter().map(String::as_str).filter(|pattern| !is_user_pattern(config, pattern)).collect();
    if rooms.is_empty() {
        None
    } else if rooms.iter().any(|pattern| pattern.chars().all(|c| c == '*')) {
        Some(EVERY_ROOM.to_owned())
    } else {
        Some(format!("the rooms {}", rooms.join(", ")))
    }
}

fn describe_abilities(config: &FullConfig, auth: Auth) -> String {
    let abilities = value::abilities::show(&config.can).replace(',', ", ");
    let users: Vec<_> =
        config.rights.rooms.iter().map(String::as_str).filter(|pattern| is_user_pattern(config, pattern)).collect();
    if users.is_empty() {
        return format!("Abilities: {abilities} (can).");
    }
    let clients = clients_without(config, auth, &config.jwt.rooms_claim, "rooms");
    format!("Abilities: {abilities} (can); {clients} can send direct messages to {}.", users.join(", "))
}

/// Warnings about settings and key files that are allowed, but rarely intended.
pub fn config_warnings(config: &FullConfig, defaults: &ExplicitDefaults) -> Vec<String> {
    let mut warnings = config.warnings();
    warnings.extend(Authenticator::open(config).iter().flat_map(Authenticator::key_file_warnings));
    warnings.extend(super::defaults_check::pending_notices(config, defaults));
    warnings
}

fn describe_history(History { size, ttl, bytes }: &History) -> String {
    let limits = [
        (*ttl != Duration::MAX).then(|| format!("they are older than {}", value::duration::show(ttl))),
        (*size != usize::MAX).then(|| format!("their room has more than {size} messages")),
        (*bytes != usize::MAX).then(|| format!("their room has more than {}", value::bytes::show(bytes))),
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return "Messages: kept until someone deletes them (history).".to_owned();
    }
    format!(
        "Messages: deleted when {} (history). A room with members keeps its newest message. \"moim status\" warns if a \
         running cluster has other limits.",
        limits.join(", or ")
    )
}

fn describe_admin_port(config: &FullConfig) -> String {
    let who = match config.admin_tokens_file {
        Some(_) => "a token with the read, backend or operate role can read every message",
        None => "every user of this machine can read and change everything",
    };
    let protocol = if config.admin_tls.cert.is_some() { "TLS" } else { "plain HTTP" };
    format!("Admin port {}, {protocol}: {who} (admin-tokens-file).", config.admin)
}

#[cfg(test)]
mod tests {
    use crate::config::Settings;

    fn summary_of(file: &str) -> Vec<String> {
        let settings = Settings::default().file("moim.toml", file).unwrap();
        super::config_summary(&settings.into_unchecked().unwrap())
    }

    #[test]
    fn defaults_are_described_as_public_and_kept() {
        assert_eq!(
            summary_of("auth = 'jwt'"),
            [
                "Users: a client needs a signed token (jwt.keys).",
                "Namespaces: a token without the \"namespaces\" claim can connect to every namespace (rights.namespaces).",
                "Rooms: a token without the \"rooms\" claim can read and write EVERY room (rights.rooms).",
                "Abilities: react, read (can).",
                "Messages: kept until someone deletes them (history).",
                "Admin port 127.0.0.1:3100, plain HTTP: every user of this machine can read and change everything \
                 (admin-tokens-file).",
            ]
        );
    }

    #[test]
    fn each_setting_that_opens_a_room_is_named() {
        for (file, expected) in [
            ("auth = 'jwt'\nrights.rooms = []", "can read and write only the rooms to which your backend adds"),
            ("auth = 'jwt'\nrights.read = ['a', '*']", "without the \"read\" claim can also read EVERY room"),
            ("auth = 'hook'\nrights.rooms = ['a-*']", "returns no \"rooms\" can read and write the rooms a-*"),
            ("auth = 'open'\nrights.rooms = ['@*']\ncan = ['direct']", "every client can read and write only the"),
            ("auth = 'open'\nrights.rooms = ['@*']\ncan = ['direct']", "every client can send direct messages to @*"),
            ("auth = 'open'\nrights.namespaces = ['/a']", "every client can connect to /a"),
            ("auth = 'jwt'\njwt.guests = true", "Rooms: a guest, or a token"),
            ("auth = 'open'\nbackend.check = ['join']", "Your backend checks each join"),
            (
                "auth = 'open'\nhistory.size = 20\nhistory.ttl = '7d'",
                "older than 7d, or their room has more than 20 messages (",
            ),
            ("admin-tokens-file = 'a'\nadmin-tls.cert = 'b'", "TLS: a token with the read, backend or operate role"),
        ] {
            let summary = summary_of(file).concat();
            assert!(summary.contains(expected), "{file}: {summary}");
        }
    }

    #[test]
    fn node_without_a_chat_describes_no_rooms() {
        let summary = summary_of("workers.namespaces = ['*']");
        assert!(summary.len() == 2 && summary[0].starts_with("Workers: your app decides"), "{summary:?}");
    }
}
