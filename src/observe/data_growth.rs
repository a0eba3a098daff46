//! Reports how fast the stored data grows, and warns before it fills the disk.

use moim_raft::StateGrowth;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `MoimDiskFullSoon` alert has the same threshold.
const WARNING_DAYS: u64 = 14;

/// The size of the stored data, and its trend.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DataGrowth {
    /// Size of the data. The node's files take up to five times as much.
    pub bytes: u64,
    /// Growth on a typical day. While `days_left` is `null`, the growth in the last 24 hours, which may be negative.
    pub daily_bytes: i64,
    /// Whole days until the node's disk reaches `disk.stop` at that rate. `null` unless the data has grown on three of
    /// the last five days.
    pub days_left: Option<u64>,
}

impl From<StateGrowth> for DataGrowth {
    fn from(StateGrowth { bytes, daily_bytes, days_left }: StateGrowth) -> Self {
        Self { bytes, daily_bytes, days_left }
    }
}

impl DataGrowth {
    pub(crate) fn warning(&self) -> Option<String> {
        let days = self.days_left.filter(|days| *days < WARNING_DAYS)?;
        let time = if days == 0 { "a day".to_owned() } else { format!("{} days", days + 1) };
        Some(format!("at the current growth, the disk may reach disk.stop within {time}: enlarge it, or delete data"))
    }
}
