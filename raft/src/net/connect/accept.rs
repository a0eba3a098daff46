//! The listener's half of the [handshake](super::handshake).

use tokio::{net::TcpStream, time::timeout};

use super::{
    duplicate_id::admit,
    handshake::{
        HANDSHAKE_TIMEOUT, Proofs, Remote, agree, check_encryption, hello, in_one_cluster, receive, receive_hello,
        remote, send, unexpected,
    },
    successor_cluster,
};
use crate::{
    error::{Error, Result},
    net::{
        local::Local,
        protocol::{
            hello::{HandshakeStep, Lane},
            preamble::Prelude,
        },
        transport::{stream::Stream, tls},
    },
};

/// Makes the handshake on a connection that was just accepted.
pub async fn accept(local: &Local, stream: TcpStream) -> Result<(Stream, Remote)> {
    stream.set_nodelay(true).map_err(Error::unavailable)?;
    let shaken = timeout(HANDSHAKE_TIMEOUT, async {
        let mut stream = open(local, stream).await?;
        let remote = shake_as_listener(local, &mut stream).await?;
        Ok((stream, remote))
    });
    shaken.await.unwrap_or_else(|_| Err(Error::unavailable("no handshake in time")))
}

/// Begins TLS if the other side does.
async fn open(local: &Local, stream: TcpStream) -> Result<Stream> {
    let mut first = [0];
    stream.peek(&mut first).await.map_err(Error::unavailable)?;
    match first == [tls::FIRST_BYTE] && tls::is_known_to(local.levels) {
        true => local.tls()?.accept(stream).await,
        false => Ok(Stream::Plain(stream)),
    }
}

async fn shake_as_listener(local: &Local, stream: &mut Stream) -> Result<Remote> {
    let theirs = Prelude::read(stream).await?;
    if theirs != Prelude::Foreign {
        // Sent even when no version is shared, so that the other side can report the mismatch.
        Prelude::send(stream).await?;
    }
    theirs.check()?;
    let theirs = receive_hello(stream).await?;
    let mine = hello(local, theirs.lane, None)?;
    send(stream, &HandshakeStep::Hello(mine.clone())).await?;
    let HandshakeStep::Proof(proof) = receive(stream).await? else { return Err(unexpected()) };
    let proofs = Proofs::new(local, stream, &theirs)?;
    let proved = proofs.check(b"dialer", Some(&mine).filter(|_| !stream.is_encrypted()), &proof);
    if let (Ok(()), Some(is_alone)) = (&proved, successor_cluster::goes_on_for(local, &theirs)) {
        let proof = proofs.make(successor_cluster::role(is_alone), Some(&mine))?;
        send(stream, &HandshakeStep::Heir { proof, is_alone }).await?;
        return Err(Error::refused(format!("{} belongs to a cluster that was given up for this one", theirs.name)));
    }
    let is_proved = proved.is_ok();
    let agreed = proved
        .and_then(|()| agree(&mine, &theirs, &theirs.wanted, mine.node))
        .and_then(|()| check_encryption(local, stream, &mine, &theirs))
        .and_then(|()| local.check_certificate(stream, &theirs.name));
    if let Err(Error::Refused(why)) = &agreed {
        let are_settled = is_proved && mine.settled && theirs.settled;
        let why = if are_settled { successor_cluster::explain(local, &theirs, why) } else { why.clone() };
        send(stream, &HandshakeStep::Refuse(why)).await?;
    }
    agreed?;
    if in_one_cluster(&mine, &theirs) && local.is_removed(theirs.node) {
        send(stream, &HandshakeStep::Removed(proofs.make(b"removed", Some(&mine))?)).await?;
        return Err(Error::refused(format!("{} (id {}) was removed from this cluster", theirs.name, theirs.node)));
    }
    let (proof, lane) = (proofs.make(b"listener", Some(&mine))?, theirs.lane);
    let remote = remote(theirs, lane);
    // The call lane makes this check with each request instead, because other nodes use that lane to make the check
    // itself.
    if lane != Lane::Call
        && let Err(e) = admit(local, &remote).await
    {
        send(stream, &HandshakeStep::Refuse(e.why().to_owned())).await?;
        return Err(e);
    }
    send(stream, &HandshakeStep::Proof(proof)).await?;
    Ok(remote)
}
