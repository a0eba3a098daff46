//! Describes the effect of the settings on privacy, for `moim config check`: who can read what, and how long messages stay.

use moim_raft::command::Limit;

use super::{Auth, ExplicitDefaults, FullConfig, value};

impl FullConfig {
    /// Sentences about who can read what, and how long messages stay. Each begins with its subject and names its settings.
    #[doc(hidden)]
    pub fn summary(&self, defaults: &ExplicitDefaults) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(auth) = self.auth {
            lines.extend([self.describe_users(auth), self.describe_rooms(auth), self.describe_abilities()]);
            lines.push(self.describe_history(defaults));
        }
        if !self.workers.namespaces.is_empty() {
            let namespaces = self.workers.namespaces.join(", ");
            lines.push(format!("Workers: your program decides who connects to {namespaces} (workers.namespaces)."));
        }
        lines.push(self.describe_admin_port());
        lines
    }

    fn describe_users(&self, auth: Auth) -> String {
        let who = match auth {
            Auth::Open => "anybody can connect, under any name (auth)",
            Auth::Jwt if self.jwt.guests => {
                "anybody can connect as a guest, and users with a signed token (jwt.guests)"
            }
            Auth::Jwt => "a client needs a signed token (jwt.keys)",
            Auth::Hook => "your backend decides who connects (hook.url)",
        };
        format!("Users: {who}.")
    }

    fn describe_rooms(&self, auth: Auth) -> String {
        let (write, read) = (describe_patterns(&self.rights.rooms), describe_patterns(&self.rights.read));
        let rights = match (self.rights.rooms.is_empty(), self.rights.read.is_empty()) {
            (true, true) => "can open no room (rights.rooms)".to_owned(),
            (true, false) => format!("can read {read} (rights.read)"),
            (false, true) => format!("can read and write {write} (rights.rooms)"),
            (false, false) => format!("can read and write {write} (rights.rooms), and read {read} (rights.read)"),
        };
        let clients = match auth {
            Auth::Open => "every client",
            Auth::Jwt => "a client whose token names no rooms",
            Auth::Hook => "a client for which your backend names no rooms",
        };
        let check = match self.backend.check.iter().any(|event| event == "join") {
            true => " Your backend checks each join (backend.check).",
            false => "",
        };
        format!("Rooms: {clients} {rights}.{check}")
    }

    fn describe_abilities(&self) -> String {
        format!("Abilities: {} (can).", value::abilities::show(&self.can).replace(',', ", "))
    }

    fn describe_history(&self, defaults: &ExplicitDefaults) -> String {
        let (ttl, bytes) =
            (value::duration::show(&self.history.ttl), value::bytes::show(&self.history_bytes(defaults)));
        let explicit = self.explicit_limits(defaults);
        let unset = match [Limit::HistorySize, Limit::HistoryTtl].iter().all(|limit| explicit.contains_key(limit)) {
            true => "",
            false => " For a limit that is not set, an existing cluster keeps its own value.",
        };
        format!(
            "Messages: deleted after {ttl}, or sooner when their room has more than {} messages or {bytes} (history).{unset}",
            self.history.size
        )
    }

    fn describe_admin_port(&self) -> String {
        let who = match self.admin_tokens_file {
            Some(_) => "a token with the role read or operate can read every message",
            None => "every user of this machine can read and change everything",
        };
        format!("Admin port {}: {who} (admin-tokens-file).", self.admin)
    }
}

fn describe_patterns(patterns: &[String]) -> String {
    match patterns.iter().any(|pattern| pattern.chars().all(|c| c == '*')) {
        true => "EVERY room".to_owned(),
        false => format!("the rooms {}", patterns.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Settings;

    fn summary_of(file: &str) -> Vec<String> {
        let settings = Settings::default().file("moim.toml", file).unwrap();
        let defaults = settings.explicit_defaults();
        settings.into_unchecked().unwrap().summary(&defaults)
    }

    #[test]
    fn defaults_are_described_as_public_and_short_lived() {
        assert_eq!(
            summary_of("auth = 'jwt'"),
            [
                "Users: a client needs a signed token (jwt.keys).",
                "Rooms: a client whose token names no rooms can read and write EVERY room (rights.rooms).",
                "Abilities: react, read (can).",
                "Messages: deleted after 7d, or sooner when their room has more than 1000 messages or 4MiB (history). For a \
                 limit that is not set, an existing cluster keeps its own value.",
                "Admin port 127.0.0.1:3100: every user of this machine can read and change everything (admin-tokens-file).",
            ]
        );
    }

    #[test]
    fn each_setting_that_opens_a_room_is_named() {
        for (file, expected) in [
            ("auth = 'jwt'\nrights.rooms = []", "names no rooms can open no room (rights.rooms)."),
            ("auth = 'hook'\nrights = { rooms = [], read = ['news', '*'] }", "can read EVERY room (rights.read)."),
            (
                "auth = 'open'\nrights = { rooms = ['a-*'], read = ['b'] }",
                "rooms a-* (rights.rooms), and read the rooms b",
            ),
            ("auth = 'jwt'\njwt.guests = true", "anybody can connect as a guest"),
            ("auth = 'open'\nbackend.check = ['join']", "Your backend checks each join"),
            ("auth = 'open'\nhistory = { size = 2000, ttl = '7d' }", "2000 messages or 8MiB (history).Admin"),
            ("admin-tokens-file = 'operators'", "a token with the role read or operate"),
        ] {
            let summary = summary_of(file).concat();
            assert!(summary.contains(expected), "{file}: {summary}");
        }
    }

    #[test]
    fn node_without_a_chat_describes_no_rooms() {
        let summary = summary_of("workers.namespaces = ['*']");
        assert!(summary.len() == 2 && summary[0].starts_with("Workers: your program decides"), "{summary:?}");
    }
}
