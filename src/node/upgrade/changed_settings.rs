//! Decides which clients have to reconnect after an upgrade in place, because the settings have changed.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use crate::{
    auth::KeyRemoval,
    config::{
        FullConfig,
        open_connections::{OpenConnections, effects_of_changes},
    },
    node::{Node, drain::last_notice_time},
    observe::process_usage::process_age,
    session::inherited_seats::SeatRecord,
};

/// Process start times and file times both come from coarse clocks.
const START_TIME_PRECISION: Duration = Duration::from_millis(50);

/// The predecessor's settings, as far as the successor knows them.
pub(super) enum FormerSettings {
    Known(Box<FullConfig>),
    /// The same as the successor's, as in a rollback.
    Same,
    /// The predecessor's version does not pass on its settings, and the settings file changed while it ran.
    Unknown,
}

#[derive(Debug, PartialEq)]
pub(super) struct ChangedSettings {
    pub has_changes: bool,
    /// Names of the changed settings that make clients reconnect.
    pub names: Vec<String>,
    pub must_all_reconnect: bool,
    /// Set if a URL was removed from `jwt.keys`. A client does not record which URL its key came from.
    key_removal: Option<KeyRemoval>,
    /// Closes are spread over at least this long.
    pub window: Duration,
    /// Closes are spread over at most this long. Until then, clients keep rights that the new settings may deny them.
    pub deadline: Duration,
}

impl ChangedSettings {
    /// `connections` is how many connections the inherited clients may need at once.
    pub fn new(former: &FormerSettings, now: &FullConfig, connections: usize) -> Self {
        let before = match former {
            FormerSettings::Known(before) => before,
            FormerSettings::Same => now,
            FormerSettings::Unknown => {
                let unchanged = Self::new(&FormerSettings::Same, now, 0);
                return Self { has_changes: true, must_all_reconnect: true, ..unchanged };
            }
        };
        let effects = effects_of_changes(before, now, connections);
        let must_all_reconnect = effects.values().any(|effect| *effect == OpenConnections::Reconnect);
        // If all clients reconnect anyway, the settings that only affect some of them are not named.
        let named_effect = if must_all_reconnect { OpenConnections::Reconnect } else { OpenConnections::Recheck };
        let named_changes = effects.iter().filter(|(_, effect)| **effect == named_effect);
        // A client keeps the ping timing from its handshake, so it must be closed before it misses a ping.
        let ping_deadline =
            if before.ping == now.ping { Duration::MAX } else { (before.ping.interval + before.ping.timeout) / 2 };
        let has_lost_key_url = before.jwt.keys.iter().any(|name| name.contains("://") && !now.jwt.keys.contains(name));
        Self {
            has_changes: !effects.is_empty(),
            names: named_changes.map(|(name, _)| name.to_string()).collect(),
            must_all_reconnect,
            key_removal: has_lost_key_url.then_some(KeyRemoval::WithUrl),
            window: now.drain.window.min(ping_deadline),
            deadline: last_notice_time(&now.drain).min(ping_deadline),
        }
    }

    /// True if the client with these seats has to reconnect. It is served until then.
    pub fn must_reconnect(&self, node: &Node, seats: &[SeatRecord]) -> bool {
        let has_lost_key = |record: &SeatRecord| match record {
            SeatRecord::Chat(seat) => node.chat.auth.may_have_lost_key(seat.key, seat.expires, self.key_removal),
            SeatRecord::Worker(_) => false,
        };
        self.must_all_reconnect || seats.iter().any(has_lost_key)
    }
}

/// True if this file was written or replaced since the process started, or if that cannot be determined. An upgrade in
/// place does not change the process's start time.
pub(super) fn was_written_since_process_start(file: &Path) -> bool {
    let changed_at =
        fs::metadata(file).ok().map(|metadata| Duration::new(metadata.ctime() as u64, metadata.ctime_nsec() as u32));
    #[expect(
        clippy::disallowed_methods,
        reason = "dates the settings file; a wrong result is a reconnect too many or too few"
    )]
    let file_age = changed_at.map(|changed_at| crate::auth::now().saturating_sub(changed_at));
    let (Some(file_age), Some(process_age)) = (file_age, process_age()) else { return true };
    file_age + START_TIME_PRECISION < process_age
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(before: &[(&str, &str)], now: &[(&str, &str)]) -> ChangedSettings {
        let [before, now] = [before, now].map(|settings| {
            FullConfig::read_known(
                &settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            )
        });
        ChangedSettings::new(&FormerSettings::Known(Box::new(before)), &now, 10)
    }

    #[test]
    fn only_the_settings_that_make_clients_reconnect_are_named() {
        let harmless = changes(&[], &[("history.size", "5")]);
        assert!(harmless.has_changes && !harmless.must_all_reconnect && harmless.names.is_empty());
        let namespaces = ("namespaces", "/a");
        assert_eq!(changes(&[], &[namespaces, ("history.size", "5")]).names, ["namespaces"], "it affects some clients");
        assert_eq!(changes(&[], &[namespaces, ("can", "none")]).names, ["can"], "it makes all clients reconnect");
    }

    #[test]
    fn clients_leave_before_they_miss_a_ping() {
        let short = [("ping.interval", "2s"), ("ping.timeout", "1s")];
        assert_eq!(changes(&short, &[]).window, Duration::from_millis(1500), "half of the old interval plus timeout");
        assert_eq!(changes(&[], &short).window, FullConfig::default().drain.window, "the new timing does not count");
    }

    #[test]
    fn removed_url_of_keys_is_noticed_and_an_added_one_is_not() {
        let one = [("jwt.keys", "https://a/keys")];
        let both = [("jwt.keys", "https://a/keys,https://b/keys")];
        assert!(changes(&both, &one).key_removal.is_some());
        assert!(changes(&one, &both).key_removal.is_none());
    }
}
