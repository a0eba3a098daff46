//! The cluster's limits, their grace period, and any *fall*: a decrease that takes effect only after that period.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ExplicitLimits, Limit, Limits, Stamp};

/// Names a value that the voters must agree on. It is stored, so new variants must go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitKey {
    Limit(Limit),
    Grace,
}

impl LimitKey {
    /// The values that fall only after the grace period. They include the period itself, because otherwise one wrong
    /// configuration file could remove both the protection and the messages.
    pub const DELAYED: [Self; 4] = [
        Self::Limit(Limit::HistorySize),
        Self::Limit(Limit::HistoryTtl),
        Self::Limit(Limit::HistoryBytes),
        Self::Grace,
    ];

    /// True for the `history` settings, which are the delayed values.
    pub fn is_history(self) -> bool {
        Self::DELAYED.contains(&self)
    }
}

/// The values that one node asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitSettings {
    pub limits: ExplicitLimits,
    pub grace_ms: Option<u64>,
}

impl LimitSettings {
    pub fn get(&self, key: LimitKey) -> Option<u64> {
        match key {
            LimitKey::Limit(limit) => self.limits.get(&limit).copied(),
            LimitKey::Grace => self.grace_ms,
        }
    }
}

/// The values in force, and the lower ones that take effect after the grace period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitSchedule {
    pub limits: Limits,
    pub grace_ms: u64,
    pub pending: Option<PendingFall>,
}

/// Lower values that all voters agree on. They share one grace period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingFall {
    pub values: BTreeMap<LimitKey, u64>,
    /// The state's clock at the start of the grace period.
    pub since: Stamp,
}

impl LimitSchedule {
    pub fn from_fn(value: impl Fn(LimitKey) -> u64) -> Self {
        let limits = Limits::from_fn(|limit| value(LimitKey::Limit(limit)));
        Self { limits, grace_ms: value(LimitKey::Grace), pending: None }
    }

    /// The value in force.
    pub fn get(&self, key: LimitKey) -> u64 {
        match key {
            LimitKey::Limit(limit) => self.limits.get(limit),
            LimitKey::Grace => self.grace_ms,
        }
    }

    pub fn pending_value(&self, key: LimitKey) -> Option<u64> {
        self.pending.as_ref()?.values.get(&key).copied()
    }

    /// When the pending fall is due, on the state's clock.
    pub fn deadline(&self) -> Option<Stamp> {
        Some(self.pending.as_ref()?.since.saturating_add(self.grace_ms))
    }

    pub fn after_fall(&self) -> Self {
        Self::from_fn(|key| self.pending_value(key).unwrap_or(self.get(key)))
    }
}
