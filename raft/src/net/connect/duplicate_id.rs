//! Detects a cloned node: if two processes claim the same id, only the original is served.
//!
//! This happens when a copy of a data directory runs next to its original, on a cloned machine or in an attempt "to add
//! a node". Both know the secret, but neither has the other's votes and acknowledged entries, so a quorum that counts
//! both is not a real one. Before serving a process for the first time, this node therefore checks which process
//! responds at that node's recorded address.
//!
//! Invariants:
//!
//! - The process at that address is served. Any other with the same id is refused and told where the original runs. It
//!   then stops, because otherwise it would take over when the original next restarts.
//! - If nobody responds there, the new process is taken for the restarted or moved node until somebody does. This lets
//!   a node move as soon as its old process is gone, but a copy goes unnoticed while the original is unreachable.

use std::time::Duration;

use tokio::time::timeout;

use super::{dial::dial_exact_address, handshake::RemoteNode};
use crate::{
    error::{Error, Result},
    net::{local::LocalNode, protocol::hello::Lane},
};

/// Shorter than the handshake timeout of the process being checked, which waits meanwhile.
const CLONE_CHECK_DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A clone recognises its refusal by these words, which all versions send.
const CLONE_REFUSAL: &str = "this is another process: it runs on a copy of its data folder";

/// The reason in `error`, if a peer's response refuses this process as a clone. A refusal during the handshake must not
/// count, because its sender has not proved the secret. Such an error begins with an address instead of `refused: `.
pub(crate) fn clone_refusal(error: &Error) -> Option<&str> {
    error.why().strip_prefix("refused: ").filter(|why| why.contains(CLONE_REFUSAL))
}

/// Returns `Refused` if another process responds at the recorded address of the node that `remote` claims to be.
pub(in crate::net) async fn check_not_cloned_node(local: &LocalNode, remote: &RemoteNode) -> Result<()> {
    // Versions that do not send their process id cannot be checked.
    let Some(process) = remote.process else { return Ok(()) };
    if local.verified_processes.is_verified(remote.node, process) {
        return Ok(());
    }
    let _guard = local.verified_processes.verifying.lock().await;
    // Another connection of that process may have been verified during the wait.
    if local.verified_processes.is_verified(remote.node, process) {
        return Ok(());
    }
    // A node that is not yet a member has no original.
    let Some(addr) = local.peer_address(remote.node) else { return Ok(()) };
    // The call lane runs this check only on a request, and none is sent, so the other side does not dial back.
    let dialed =
        timeout(CLONE_CHECK_DIAL_TIMEOUT, dial_exact_address(local, &addr, Lane::Call, Some(remote.node))).await;
    if let Ok(Ok((_, original))) = dialed
        && original.process != remote.process
    {
        let why = format!(
            "node {:016x} ({}) runs at {addr}, and {CLONE_REFUSAL}. To move the node, stop the process there first; to \
             add a node, start with an empty directory",
            remote.node, original.name
        );
        if local.refusals.try_claim_log_line(&why) {
            tracing::warn!("a clone was refused: {why}");
        }
        return Err(Error::Refused(why));
    }
    local.verified_processes.known.lock().insert(remote.node, process);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_refusal_keeps_the_words_that_released_nodes_match() {
        let released = "refused: this is another process: it runs on a copy of its data folder";
        assert_eq!(Error::refused(CLONE_REFUSAL).to_string(), released);
        assert_eq!(clone_refusal(&Error::unavailable(released)), Some(CLONE_REFUSAL));
    }
}
