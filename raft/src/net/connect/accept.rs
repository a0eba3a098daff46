//! The listener's half of the [handshake](super::handshake). A node is *settled* once its choice of cluster is final.

use tokio::{net::TcpStream, time::timeout};

use super::{
    duplicate_id::check_not_cloned_node,
    handshake::{
        CLI_NODE_ID, HANDSHAKE_TIMEOUT, HandshakeProofInputs, ProofRole, RemoteNode, check_hellos_compatible,
        check_wanted_node_reached, is_same_settled_cluster, make_hello, receive_handshake_step, receive_hello,
        refuse_plain_if_tls_expected, remote_from_hello, send_handshake_step, unexpected_handshake_error,
    },
    recovered_cluster_notice,
};
use crate::{
    error::{Error, Result},
    net::{
        local::{
            LocalNode,
            address_claims::{AddressClaim, yielded_refusal},
        },
        protocol::{
            hello::{HandshakeStep, Hello, Lane},
            preamble::PeerPreamble,
        },
        transport::{stream::PeerStream, tls},
    },
};

pub async fn accept(local: &LocalNode, stream: TcpStream) -> Result<(PeerStream, RemoteNode)> {
    stream.set_nodelay(true).map_err(Error::unavailable)?;
    let handshake = timeout(HANDSHAKE_TIMEOUT, async {
        let mut stream = accept_tls_if_offered(local, stream).await?;
        let remote = handshake_as_listener(local, &mut stream).await?;
        Ok((stream, remote))
    });
    handshake.await.unwrap_or_else(|_| Err(Error::unavailable("the handshake timed out")))
}

async fn accept_tls_if_offered(local: &LocalNode, stream: TcpStream) -> Result<PeerStream> {
    let mut first = [0];
    stream.peek(&mut first).await.map_err(Error::unavailable)?;
    if first == [tls::TLS_FIRST_BYTE] && tls::levels_support_tls(local.levels) {
        local.tls_config()?.accept(stream).await
    } else {
        Ok(PeerStream::Plain(stream))
    }
}

async fn exchange_preambles(stream: &mut PeerStream) -> Result<()> {
    let preamble = PeerPreamble::read(stream).await?;
    if preamble != PeerPreamble::Foreign {
        // Sent even when no version is shared, so that the other side can report the mismatch.
        PeerPreamble::send(stream).await?;
    }
    preamble.check_version_overlap()
}

async fn handshake_as_listener(local: &LocalNode, stream: &mut PeerStream) -> Result<RemoteNode> {
    exchange_preambles(stream).await?;
    let theirs = receive_hello(stream).await?;
    let no_wanted_node = None;
    let mine = make_hello(local, theirs.lane, no_wanted_node)?;
    send_handshake_step(stream, &HandshakeStep::Hello(mine.clone())).await?;
    // A CLI command only asks who listens here, and proves nothing.
    if theirs.node == CLI_NODE_ID {
        let why = recovered_cluster_notice::cli_refusal(local);
        send_refusal(stream, &why).await?;
        return Err(Error::unavailable(why));
    }

    let proofs = receive_and_verify_proof(local, stream, &mine, &theirs).await?;

    // The dialer knows the secret, but each of the following checks may still reject it.
    check_cluster_not_replaced(local, stream, &proofs, &mine, &theirs).await?;
    check_not_yielded(local, stream, &theirs).await?;
    // This must precede `check_compatible`, which refuses every dialer that wanted another node.
    record_address_claim(local, stream, &theirs);
    check_compatible(local, stream, &mine, &theirs).await?;
    check_not_removed(local, stream, &proofs, &mine, &theirs).await?;

    let proof = proofs.prove(ProofRole::Listener, Some(&mine))?;
    let lane = theirs.lane;
    let remote = remote_from_hello(theirs, lane);
    // The clone check dials the peer on the `call` lane. If accepting a connection on that lane ran the check too, two
    // nodes would wait for each other, so there the listener checks each request instead.
    if lane != Lane::Call
        && let Err(e) = check_not_cloned_node(local, &remote).await
    {
        send_refusal(stream, e.why()).await?;
        return Err(e);
    }
    send_handshake_step(stream, &HandshakeStep::Proof(proof)).await?;
    Ok(remote)
}

/// Returns the inputs for this side's proofs.
async fn receive_and_verify_proof<'a>(
    local: &LocalNode,
    stream: &mut PeerStream,
    mine: &Hello,
    theirs: &'a Hello,
) -> Result<HandshakeProofInputs<'a>> {
    let HandshakeStep::Proof(their_proof) = receive_handshake_step(stream).await? else {
        return Err(unexpected_handshake_error());
    };
    let proofs = HandshakeProofInputs::new(local, stream, theirs)?;
    // Inside TLS, the dialer sends its proof before it has seen this side's hello.
    let listener_hello = if stream.is_encrypted() { None } else { Some(mine) };
    let verified = proofs.verify(ProofRole::Dialer, listener_hello, &their_proof);
    if let Err(Error::Refused(why)) = &verified {
        send_refusal(stream, why).await?;
    }
    verified.map(|()| proofs)
}

async fn check_cluster_not_replaced(
    local: &LocalNode,
    stream: &mut PeerStream,
    proofs: &HandshakeProofInputs<'_>,
    mine: &Hello,
    theirs: &Hello,
) -> Result<()> {
    let Some(successor) = recovered_cluster_notice::successor_of(local, theirs) else { return Ok(()) };
    let is_alone = successor.is_alone;
    let proof = proofs.prove(ProofRole::Successor { is_alone }, Some(mine))?;
    send_handshake_step(stream, &HandshakeStep::Heir { proof, is_alone }).await?;
    Err(Error::refused(format!("{} belongs to a cluster that was replaced by this one", theirs.name)))
}

async fn check_not_removed(
    local: &LocalNode,
    stream: &mut PeerStream,
    proofs: &HandshakeProofInputs<'_>,
    mine: &Hello,
    theirs: &Hello,
) -> Result<()> {
    let was_removed = is_same_settled_cluster(mine, theirs) && local.is_removed(theirs.node);
    if !was_removed {
        return Ok(());
    }
    let proof = proofs.prove(ProofRole::Removed, Some(mine))?;
    send_handshake_step(stream, &HandshakeStep::Removed(proof)).await?;
    Err(Error::refused(format!("{} (id {}) was removed from this cluster", theirs.name, theirs.node)))
}

async fn check_compatible(local: &LocalNode, stream: &mut PeerStream, mine: &Hello, theirs: &Hello) -> Result<()> {
    let checked = check_wanted_node_reached(theirs.wanted, mine.node)
        .and_then(|()| check_hellos_compatible(mine, theirs))
        .and_then(|()| refuse_plain_if_tls_expected(local, stream, mine, theirs))
        .and_then(|()| local.check_certificate(stream, &theirs.name));
    if let Err(Error::Refused(why)) = &checked {
        let why = if mine.settled && theirs.settled {
            recovered_cluster_notice::explain_cluster_mismatch(local, theirs, why)
        } else {
            why.clone()
        };
        send_refusal(stream, &why).await?;
    }
    checked
}

async fn send_refusal(stream: &mut PeerStream, why: &str) -> Result<()> {
    send_handshake_step(stream, &HandshakeStep::Refuse(why.to_owned())).await
}

/// Records a *claim* on this address if the dialer expected a different member of its own cluster here.
fn record_address_claim(local: &LocalNode, stream: &PeerStream, theirs: &Hello) {
    let wants_other = theirs.settled && theirs.wanted.is_some_and(|wanted| wanted != local.node());
    // A version without TLS may claim an address too, unless certificates are required.
    let is_trusted = if stream.is_encrypted() {
        local.check_certificate(stream, &theirs.name).is_ok()
    } else {
        !local.certificates.are_required()
    };
    if wants_other
        && is_trusted
        && let Some(cluster) = theirs.cluster.clone()
    {
        local.address_claims.newest.send_replace(Some(AddressClaim { cluster, caller: theirs.name.clone() }));
    }
}

/// Ends the handshake if this node has *yielded* to a claim and stopped serving, so that no new node joins its cluster.
///
/// A dialer that may belong to the claiming cluster is not sent a refusal, because it would then back off. It must keep
/// dialing, so that if this node restarts with an empty directory again, the new process receives the claim at once.
async fn check_not_yielded(local: &LocalNode, stream: &mut PeerStream, theirs: &Hello) -> Result<()> {
    if !local.address_claims.has_yielded() {
        return Ok(());
    }
    let why = yielded_refusal(&local.peer.name);
    let may_be_claiming = theirs.wanted.is_some();
    if !may_be_claiming {
        send_refusal(stream, &why).await?;
    }
    Err(Error::unavailable(why))
}
