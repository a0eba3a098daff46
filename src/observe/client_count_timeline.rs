//! Keeps each node's client count for the last few minutes, so that a dashboard can show the time before it was opened.

use std::collections::VecDeque;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

const TIMELINE_SAMPLES_MAX: usize = 90;

/// This node's view of all nodes, sampled every two seconds.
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
    pub fn add_sample(&self, nodes: Vec<NodeTimelineSample>) {
        self.add_sample_with_voters(nodes, Vec::new());
    }

    pub(crate) fn add_sample_with_voters(&self, mut nodes: Vec<NodeTimelineSample>, voters: Vec<String>) {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let mut samples = self.0.lock();
        if samples.len() == TIMELINE_SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), ClusterTimelineSample { ago: 0, nodes, voters }));
    }

    pub fn history(&self) -> ClusterTimelineResponse {
        let moment = |(at, sample): &(Instant, ClusterTimelineSample)| ClusterTimelineSample {
            ago: at.elapsed().as_millis() as u64,
            ..sample.clone()
        };
        ClusterTimelineResponse { moments: self.0.lock().iter().map(moment).collect() }
    }
}
