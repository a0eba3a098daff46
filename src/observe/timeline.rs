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
pub struct ClusterTimeline(Mutex<VecDeque<(Instant, Vec<NodeSample>)>>);

/// One node at one moment. Fields that only the node itself knows are `null` if it did not respond.
#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Seen")]
pub struct NodeSample {
    pub name: String,
    pub leader: bool,
    pub sockets: Option<usize>,
    pub draining: Option<bool>,
    pub ready: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterHistory")]
pub struct ClusterHistory {
    moments: Vec<ClusterSample>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Moment")]
struct ClusterSample {
    /// Milliseconds before the response.
    ago: u64,
    nodes: Vec<NodeSample>,
}

impl ClusterTimeline {
    /// Adds the states of all nodes as they are now.
    pub fn add(&self, mut seen: Vec<NodeSample>) {
        seen.sort_by(|a, b| a.name.cmp(&b.name));
        let mut kept = self.0.lock();
        if kept.len() == TIMELINE_SAMPLES_MAX {
            kept.pop_front();
        }
        kept.push_back((Instant::now(), seen));
    }

    pub fn history(&self) -> ClusterHistory {
        let moment = |(at, nodes): &(Instant, Vec<NodeSample>)| ClusterSample {
            ago: at.elapsed().as_millis() as u64,
            nodes: nodes.clone(),
        };
        ClusterHistory { moments: self.0.lock().iter().map(moment).collect() }
    }
}
