//! Describes a *fall*, a lowering of the cluster's history limits, which takes effect only after `history.grace`, and
//! the end of a limit. Deploy plans, the status and the log all share this wording.

use moim_raft::{
    command::NO_LIMIT,
    internal::{LimitKey, LimitSchedule},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cluster_limits::{limit_keys, show_value};

/// A `history` setting whose cluster-wide value is being lowered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LimitFall {
    setting: String,
    from: String,
    to: String,
    /// False for the grace period itself.
    #[serde(skip)]
    deletes_messages: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LimitFalls(Vec<LimitFall>);

impl LimitFalls {
    /// Returns the limits that are lower in `after`, or `None` if there are none.
    pub fn between(before: &LimitSchedule, after: &LimitSchedule) -> Option<Self> {
        let lower = limit_keys().filter(|(_, key)| key.is_history() && after.get(*key) < before.get(*key));
        let fall = |(name, key): (&str, _)| LimitFall {
            setting: name.to_owned(),
            from: show_value(key, before.get(key)),
            to: show_value(key, after.get(key)),
            deletes_messages: key != LimitKey::Grace,
        };
        let falls: Vec<_> = lower.map(fall).collect();
        (!falls.is_empty()).then_some(Self(falls))
    }

    pub fn pending(schedule: &LimitSchedule) -> Option<Self> {
        Self::between(schedule, &schedule.after_fall())
    }

    /// Returns the falls pending in `before` that `after` has neither applied nor scheduled.
    pub fn cancelled(before: &LimitSchedule, after: &LimitSchedule) -> Option<Self> {
        let is_cancelled = |key: LimitKey| after.after_fall().get(key) >= before.get(key);
        let mut only_cancelled = before.clone();
        only_cancelled.pending.as_mut()?.values.retain(|key, _| is_cancelled(*key));
        Self::pending(&only_cancelled)
    }

    /// Lists the falls using `verb`, as in "history.ttl falls from 7d to 1d".
    pub fn list(&self, verb: &str) -> String {
        let describe =
            |LimitFall { setting, from, to, .. }: &LimitFall| format!("{setting} {verb} from {from} to {to}");
        let mut clauses: Vec<_> = self.0.iter().map(describe).collect();
        if let [_, .., last] = &mut clauses[..] {
            last.insert_str(0, "and ");
        }
        clauses.join(", ")
    }

    /// Says which limits fall at `when`, and whether that deletes messages.
    pub fn warning(&self, when: &str) -> String {
        let effect = match self.0.iter().filter(|fall| fall.deletes_messages).count() {
            0 => "",
            1 => ". Messages beyond that limit are then deleted, which cannot be undone",
            _ => ". Messages beyond these limits are then deleted, which cannot be undone",
        };
        format!("{when}, {}{effect}", self.list("falls"))
    }

    /// The warning shown during the grace period, including the operator's options.
    pub fn pending_warning(&self, remaining_ms: u64) -> String {
        format!(
            "{}. To cancel this, set the previous value again. To skip the wait, run \"moim retention apply\"",
            self.warning(&format!("in {}", show_remaining(remaining_ms)))
        )
    }
}

/// Warns about the history limits that apply `before` but not `after`, because an operator may rely on deletion.
pub fn ended_limits_warning(before: &LimitSchedule, after: &LimitSchedule) -> Option<String> {
    let has_ended = |key: LimitKey| key.is_history() && before.get(key) != NO_LIMIT && after.get(key) == NO_LIMIT;
    let ended = limit_keys().filter(|(_, key)| has_ended(*key));
    let limits: Vec<_> = ended.map(|(name, key)| format!("{name} ({})", show_value(key, before.get(key)))).collect();
    let (subject, pronoun) = match limits.len() {
        0 => return None,
        1 => ("this limit ends", "it"),
        _ => ("these limits end", "them"),
    };
    Some(format!(
        "{subject}, so rooms keep more messages and the data grows: {}. If you rely on deletion, set {pronoun} on every node",
        limits.join(", ")
    ))
}

/// Formats a duration in at most two units, rounded down.
fn show_remaining(ms: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    match ms / 1000 {
        seconds if seconds < 2 * MINUTE => format!("{seconds}s"),
        seconds if seconds < HOUR => format!("{}m", seconds / MINUTE),
        seconds if seconds < 2 * DAY => format!("{}h {}m", seconds / HOUR, seconds % HOUR / MINUTE),
        seconds => format!("{}d {}h", seconds / DAY, seconds % DAY / HOUR),
    }
}
