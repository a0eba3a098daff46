//! Number of clients of each node in the last minutes, so that a dashboard can show the time before it was opened.

use std::collections::VecDeque;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

/// Maximum number of samples that are kept.
const TIMELINE_SAMPLES_MAX: usize = 90;

/// States of all nodes as this one saw them, every two seconds.
#[derive(Default)]
pub struct ClusterTimeline(Mutex<VecDeque<(Instant, ClusterTimelineSample)>>);

/// One node at one moment. Fields that only the node itself knows are `null` if it did not respond.
#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Seen")]
pub struct NodeTimelineSample {
    pub name: String,
    pub leader: bool,
    pub sockets: Option<usize>,
    pub draining: Option<bool>,
    pub ready: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterHistory")]
pub struct ClusterTimelineResponse {
    moments: Vec<ClusterTimelineSample>,
}

#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Moment")]
struct ClusterTimelineSample {
    /// Milliseconds before the response.
    ago: u64,
    nodes: Vec<NodeTimelineSample>,
    /// Names of the voters.
    voters: Vec<String>,
}

impl ClusterTimeline {
    /// Adds the states of all nodes as they are now.
    pub fn add_sample(&self, seen: Vec<NodeTimelineSample>) {
        self.add_sample_with_voters(seen, Vec::new());
    }

    pub(crate) fn add_sample_with_voters(&self, mut seen: Vec<NodeTimelineSample>, voters: Vec<String>) {
        seen.sort_by(|a, b| a.name.cmp(&b.name));
        let mut kept = self.0.lock();
        if kept.len() == TIMELINE_SAMPLES_MAX {
            kept.pop_front();
        }
        kept.push_back((Instant::now(), ClusterTimelineSample { ago: 0, nodes: seen, voters }));
    }

    pub fn history(&self) -> ClusterTimelineResponse {
        let moment = |(at, sample): &(Instant, ClusterTimelineSample)| ClusterTimelineSample {
            ago: at.elapsed().as_millis() as u64,
            ..sample.clone()
        };
        ClusterTimelineResponse { moments: self.0.lock().iter().map(moment).collect() }
    }
}
