//! Refuses this node's proposals and reports its status when disks are full. `cluster::disk_quorum` has the rules.

use super::Store;
use crate::{
    command::{Command, Fullness},
    error::{Error, Result},
};

impl Store {
    /// Refuses a command that the leader would refuse, because even a refusal takes space in the log.
    pub(super) fn check_space_for(&self, command: &Command) -> Result<()> {
        let fullness = self.0.consensus.quorum_fullness();
        // The first test spares most commands the state's lock.
        if fullness > command.fullness_max() && self.read(|state| state.lacks_space_for(command, fullness)) {
            return Err(Error::disk_full());
        }
        Ok(())
    }

    /// True while full disks make the cluster refuse messages.
    pub fn is_cluster_full(&self) -> bool {
        self.0.consensus.quorum_fullness() != Fullness::HasSpace
    }

    /// A full node serves clients, unless other nodes are better off or it has no space even for sessions.
    pub(super) fn unready_disk_reason(&self) -> Option<String> {
        let consensus = &self.0.consensus;
        let why = consensus.space.full_reason()?;
        (consensus.space.fullness() == Fullness::Critical || consensus.is_fuller_than_quorum()).then_some(why)
    }

    pub(super) fn disk_warning(&self) -> Option<String> {
        let space = &self.0.consensus.space;
        if !self.is_cluster_full() {
            return space.low_warning();
        }
        let why =
            space.full_reason().unwrap_or_else(|| "too many other voters have a full disk (disk.stop)".to_owned());
        Some(format!("messages are refused, because {why}"))
    }
}
