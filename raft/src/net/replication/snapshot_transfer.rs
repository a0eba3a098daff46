//! Resumable transfer of snapshots: each is sent as a file over a separate connection, on the `bulk` lane.
//!
//! ```text
//! sender     Offer{vote, meta, length}  ──▶
//!                                       ◀──   Have{bytes, crc32 of them}    receiver
//!            From{offset}, Chunk…, End{crc32 of all}  ──▶
//!                                       ◀──   Installing…, Installed{vote} or Failed
//! ```
//!
//! A cancelled or broken transfer shows up as a closed connection. The receiver keeps what has arrived, even across a
//! restart, until a different snapshot is offered. If the same one is offered again and the sender's file begins with
//! the same bytes, the transfer resumes there.
//!
//! Neither side holds more than one chunk in memory. The sender obeys the rate limit of `outgoing_snapshots`, and TCP
//! backpressure slows it to the receiver's speed. The receiver accepts one snapshot at a time, from the newest leader,
//! and installs it only when it is complete, checked and synced.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    io::AsyncWriteExt,
    sync::{Mutex, watch},
    time::timeout,
};

use super::{
    outgoing_snapshots::{RunningTransfer, SNAPSHOT_BYTES_PER_SECOND},
    raft_rpc_handler::Consensus,
    snapshot_file::{IncomingSnapshot, SnapshotFile, partial_snapshot_bytes},
};
use crate::{
    disk::DiskCapacity,
    error::{Error, Result},
    net::{
        local::snapshot_progress::{SnapshotProgressGuard, SnapshotReceiveProgress, SnapshotStage},
        protocol::frame,
        transport::stream::PeerStream,
    },
    raft::{SnapshotMeta, Vote},
    wire::{WireSnapshotMeta, WireVote},
};

const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Largest frame on this lane: a chunk and its envelope.
const SNAPSHOT_FRAME_BYTES_MAX: usize = SNAPSHOT_CHUNK_BYTES + 4096;
/// The receiver's timeout for each read and write.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the receiver sends `Installing`.
const INSTALL_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// A message of the transfer. This is the wire format: add variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotTransferMessage {
    Offer {
        vote: WireVote,
        meta: WireSnapshotMeta,
        len: u64,
    },
    Chunk(Bytes),
    End {
        crc: u32,
    },
    Installed {
        vote: WireVote,
    },
    Failed(String),
    /// How much of the offered file the receiver already has, and its checksum.
    Have {
        bytes: u64,
        crc: u32,
    },
    /// Chunks follow, beginning at this offset.
    From {
        offset: u64,
    },
    /// All bytes have arrived, and the installation is still running.
    Installing,
}

/// Sends the file, and returns the receiver's vote once it is installed. Each read and write gets `step_timeout`.
///
/// # Errors
/// `Unavailable` when the connection or the receiver has failed. Other errors may be the file's fault: it cannot be
/// read, or the receiver got all of it and rejected it.
pub(crate) async fn send_snapshot_file(
    stream: &mut PeerStream,
    vote: &Vote,
    meta: &SnapshotMeta,
    file: &SnapshotFile,
    transfer: &RunningTransfer,
    step_timeout: Duration,
) -> Result<Vote> {
    let read_error = |e: io::Error| snapshot_file_error("read", &file.path, &e);
    let mut source = File::open(&file.path).map_err(|e| snapshot_file_error("open", &file.path, &e))?;
    let len = source.metadata().map_err(read_error)?.len();
    let offer = SnapshotTransferMessage::Offer { vote: vote.into(), meta: meta.into(), len };
    write_snapshot_message(stream, &offer, step_timeout).await?;
    let have_timeout = step_timeout + checksum_timeout(len);
    let ResumePoint { mut offset, mut crc } = match read_snapshot_message(stream, have_timeout).await? {
        SnapshotTransferMessage::Have { bytes, crc } => {
            find_resume_point(&mut source, len, bytes, crc).await.map_err(read_error)?
        }
        // No chunk was sent yet, so the file cannot be at fault.
        SnapshotTransferMessage::Failed(why) => return Err(Error::unavailable(why)),
        _ => return Err(snapshot_protocol_error()),
    };

    write_snapshot_message(stream, &SnapshotTransferMessage::From { offset }, step_timeout).await?;
    let source = Arc::new(source);
    while offset < len {
        let mut chunk = vec![0; (len - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize];
        let source = Arc::clone(&source);
        let read_chunk = move || source.read_exact_at(&mut chunk, offset).map(|()| chunk);
        let chunk = run_blocking(read_chunk).await.map_err(read_error)?;
        crc.update(&chunk);
        offset += chunk.len() as u64;
        transfer.throttle(chunk.len() as u64).await;
        write_snapshot_message(stream, &SnapshotTransferMessage::Chunk(chunk.into()), step_timeout).await?;
        transfer.record_progress(offset);
    }
    write_snapshot_message(stream, &SnapshotTransferMessage::End { crc: crc.finalize() }, step_timeout).await?;
    wait_until_installed(stream, transfer, len, step_timeout).await
}

/// Each keepalive counts as progress beyond the file's `len`.
async fn wait_until_installed(
    stream: &mut PeerStream,
    transfer: &RunningTransfer,
    len: u64,
    step_timeout: Duration,
) -> Result<Vote> {
    let mut keepalives = 0;
    loop {
        match read_snapshot_message(stream, step_timeout).await? {
            SnapshotTransferMessage::Installing => {
                keepalives += 1;
                transfer.record_progress(len + keepalives);
            }
            SnapshotTransferMessage::Installed { vote } => return Ok(vote.into()),
            SnapshotTransferMessage::Failed(why) => {
                return Err(Error::refused(format!("the snapshot was not installed: {why}")));
            }
            _ => return Err(snapshot_protocol_error()),
        }
    }
}

/// Where the chunks begin, and the running checksum of the bytes before that. The default is the start of the file.
#[derive(Default)]
struct ResumePoint {
    offset: u64,
    crc: crc32fast::Hasher,
}

/// The sender resumes after the bytes that the receiver has if its own file begins with them, and otherwise restarts.
async fn find_resume_point(
    file: &mut File,
    len: u64,
    received_bytes: u64,
    received_crc: u32,
) -> io::Result<ResumePoint> {
    if received_bytes == 0 || received_bytes > len {
        return Ok(ResumePoint::default());
    }
    let file = file.try_clone()?;
    let crc = run_blocking(move || file_prefix_checksum(&file, received_bytes)).await?;
    let is_same_prefix = crc.clone().finalize() == received_crc;
    Ok(if is_same_prefix { ResumePoint { offset: received_bytes, crc } } else { ResumePoint::default() })
}

/// The additional time that the other side gets to read this many bytes for their checksum.
fn checksum_timeout(bytes: u64) -> Duration {
    Duration::from_secs(bytes / SNAPSHOT_BYTES_PER_SECOND)
}

fn file_prefix_checksum(file: &File, bytes: u64) -> io::Result<crc32fast::Hasher> {
    let mut crc = crc32fast::Hasher::new();
    let mut chunk = vec![0; SNAPSHOT_CHUNK_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let part = (bytes - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
        file.read_exact_at(&mut chunk[..part], offset)?;
        crc.update(&chunk[..part]);
        offset += part as u64;
    }
    Ok(crc)
}

#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    progress: Arc<SnapshotReceiveProgress>,
    /// Held from before the first chunk until the installation has ended.
    transfer_lock: Mutex<()>,
    /// A transfer that is still receiving bytes gives up when a newer offer appears here.
    newest_offer: watch::Sender<NewestOffer>,
}

#[derive(Default)]
struct NewestOffer {
    term: u64,
    sequence_number: u64,
}

struct SnapshotOffer {
    vote: WireVote,
    meta: WireSnapshotMeta,
    len: u64,
}

impl SnapshotReceiver {
    pub fn new(progress: Arc<SnapshotReceiveProgress>) -> Self {
        Self { progress, ..Self::default() }
    }

    /// Receives one snapshot into `dir`, installs it through `consensus`, and responds to the sender.
    pub async fn receive(&self, stream: &mut PeerStream, dir: &Path, consensus: &dyn Consensus) -> Result<()> {
        let SnapshotTransferMessage::Offer { vote, meta, len } =
            read_snapshot_message(stream, SNAPSHOT_IDLE_TIMEOUT).await?
        else {
            return Err(snapshot_protocol_error());
        };
        let outcome = match self.register_offer(vote.term) {
            None => Err(Error::refused("a newer leader is sending a snapshot")),
            Some(offer_number) => {
                self.receive_and_install(stream, dir, consensus, offer_number, SnapshotOffer { vote, meta, len }).await
            }
        };
        match outcome {
            Ok(vote) => {
                let installed = SnapshotTransferMessage::Installed { vote: (&vote).into() };
                write_snapshot_message(stream, &installed, SNAPSHOT_IDLE_TIMEOUT).await
            }
            // The connection is gone, or the transfer was cut short. The sender only sees the connection close.
            Err(e @ Error::Unavailable(_)) => Err(e),
            Err(e) => {
                let failed = SnapshotTransferMessage::Failed(e.to_string());
                write_snapshot_message(stream, &failed, SNAPSHOT_IDLE_TIMEOUT).await?;
                Err(e)
            }
        }
    }

    /// Makes an offer the newest and returns its sequence number; `None` if a later term has already made an offer.
    fn register_offer(&self, term: u64) -> Option<u64> {
        let mut number = None;
        self.newest_offer.send_if_modified(|newest| {
            if term < newest.term {
                return false;
            }
            *newest = NewestOffer { term, sequence_number: newest.sequence_number + 1 };
            number = Some(newest.sequence_number);
            true
        });
        number
    }

    async fn receive_and_install(
        &self,
        stream: &mut PeerStream,
        dir: &Path,
        consensus: &dyn Consensus,
        offer_number: u64,
        SnapshotOffer { vote, meta, len }: SnapshotOffer,
    ) -> Result<Vote> {
        let mut newest = self.newest_offer.subscribe();
        let _lock = self.transfer_lock.lock().await;
        let progress = self.progress.begin(meta.last.map_or(0, |id| id.index));
        let space = consensus.make_space_for_snapshot().await;
        // Refuse in time, because a failed installation would stop the node.
        let needed_bytes = bytes_to_install(len, partial_snapshot_bytes(dir), consensus.stored_snapshot_bytes());
        if let Some(missing_bytes) = DiskCapacity::of(dir).and_then(|disk| space.bytes_to_free(disk, needed_bytes)) {
            let refusal = SnapshotStage::NoSpace { missing_bytes };
            progress.set_stage(refusal);
            return Err(Error::refused(format!("a snapshot was not accepted: {refusal}")));
        }
        let incoming = IncomingSnapshot::open(dir, &meta, len)?;
        let meta = meta.try_into()?;
        tokio::select! {
            received = receive_snapshot_file(stream, &incoming, len, &progress) => received?,
            _ = newest.wait_for(|offer| offer.sequence_number != offer_number) => {
                return Err(Error::unavailable("a newer transfer has begun"));
            }
        }

        progress.set_stage(SnapshotStage::Installing);
        let install = async {
            let file = run_blocking(move || Ok(incoming.finish())).await.map_err(Error::fatal)??;
            consensus.install(vote.into(), meta, file).await
        };
        install_with_keepalives(stream, Box::pin(install)).await
    }
}

/// The free space that a snapshot of `len` bytes needs: for the rest of its file, and for the checkpoint that is built
/// from it beside the current one. The checkpoint can take the place of the node's old snapshots.
fn bytes_to_install(len: u64, partial_bytes: u64, old_snapshot_bytes: u64) -> u64 {
    len.saturating_add(len.saturating_sub(old_snapshot_bytes)).saturating_sub(partial_bytes)
}

async fn install_with_keepalives(stream: &mut PeerStream, mut install: BoxFuture<'_, Result<Vote>>) -> Result<Vote> {
    loop {
        if let Ok(installed) = timeout(INSTALL_KEEPALIVE_INTERVAL, &mut install).await {
            return installed;
        }
        // Once started, the installation continues even if the sender is gone.
        _ = write_snapshot_message(stream, &SnapshotTransferMessage::Installing, SNAPSHOT_IDLE_TIMEOUT).await;
    }
}

async fn receive_snapshot_file(
    stream: &mut PeerStream,
    incoming: &IncomingSnapshot,
    len: u64,
    progress: &SnapshotProgressGuard<'_>,
) -> Result<()> {
    let write_error = |e: io::Error| Error::fatal(format!("cannot write {}: {e}", incoming.path.display()));
    let file = Arc::new(incoming.file.try_clone().map_err(write_error)?);

    // Agree on the offset: after the bytes of an earlier transfer, or 0 if the sender's file differs from them.
    let kept_bytes = file.metadata().map_err(write_error)?.len();
    let partial = Arc::clone(&file);
    let kept_crc = run_blocking(move || file_prefix_checksum(&partial, kept_bytes)).await.map_err(write_error)?;
    let kept = ResumePoint { offset: kept_bytes, crc: kept_crc };
    let ResumePoint { offset: mut written, mut crc } = negotiate_resume_point(stream, kept).await?;
    file.set_len(written).map_err(write_error)?;

    loop {
        progress.set_stage(SnapshotStage::Receiving { bytes: written, size: len });
        match read_snapshot_message(stream, SNAPSHOT_IDLE_TIMEOUT).await? {
            SnapshotTransferMessage::Chunk(chunk) => {
                let at = written;
                written += chunk.len() as u64;
                if written > len {
                    return Err(incoming.discard(format!("a snapshot longer than its {len} bytes")));
                }
                crc.update(&chunk);
                let file = Arc::clone(&file);
                run_blocking(move || file.write_all_at(&chunk, at)).await.map_err(write_error)?;
            }
            SnapshotTransferMessage::End { crc: expected } => {
                let is_intact = written == len && crc.clone().finalize() == expected;
                if !is_intact {
                    return Err(incoming.discard("the snapshot is damaged: length or checksum differ"));
                }
                return Ok(());
            }
            _ => return Err(snapshot_protocol_error()),
        }
    }
}

async fn negotiate_resume_point(stream: &mut PeerStream, kept: ResumePoint) -> Result<ResumePoint> {
    let have = SnapshotTransferMessage::Have { bytes: kept.offset, crc: kept.crc.clone().finalize() };
    write_snapshot_message(stream, &have, SNAPSHOT_IDLE_TIMEOUT).await?;
    match read_snapshot_message(stream, SNAPSHOT_IDLE_TIMEOUT + checksum_timeout(kept.offset)).await? {
        SnapshotTransferMessage::From { offset } if offset == kept.offset => Ok(kept),
        SnapshotTransferMessage::From { offset: 0 } => Ok(ResumePoint::default()),
        _ => Err(snapshot_protocol_error()),
    }
}

async fn write_snapshot_message(
    stream: &mut PeerStream,
    message: &SnapshotTransferMessage,
    within: Duration,
) -> Result<()> {
    let bytes = frame::encode(message)?;
    let write = async {
        stream.write_all(&bytes).await?;
        stream.flush().await
    };
    timeout(within, write).await.map_err(|_| snapshot_stalled_error(within))?.map_err(Error::unavailable)
}

async fn read_snapshot_message(stream: &mut PeerStream, within: Duration) -> Result<SnapshotTransferMessage> {
    let read = frame::read_peer_frame(stream, SNAPSHOT_FRAME_BYTES_MAX);
    let message = timeout(within, read).await.map_err(|_| snapshot_stalled_error(within))?;
    message?.ok_or_else(|| Error::unavailable("the other side ended the transfer"))
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn snapshot_file_error(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::fatal(format!("cannot {what} the snapshot {}: {error}", path.display()))
}

fn snapshot_stalled_error(within: Duration) -> Error {
    Error::unavailable(format!("the snapshot transfer stalled for {within:?}"))
}

fn snapshot_protocol_error() -> Error {
    Error::refused("an unexpected part of a snapshot transfer")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Sends `messages` to a receiver that expects `len` bytes, and returns the file that it wrote.
    async fn receive_scripted_snapshot(len: u64, messages: Vec<SnapshotTransferMessage>) -> Result<Vec<u8>> {
        let temp = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = PeerStream::Plain(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let mut receiver = PeerStream::Plain(listener.accept().await.unwrap().0);
        write_snapshot_message(&mut sender, &SnapshotTransferMessage::From { offset: 0 }, SNAPSHOT_IDLE_TIMEOUT)
            .await
            .unwrap();
        for message in &messages {
            write_snapshot_message(&mut sender, message, SNAPSHOT_IDLE_TIMEOUT).await.unwrap();
        }
        sender.shutdown().await.unwrap();
        let incoming = IncomingSnapshot::open(temp.path(), &snapshot_meta_at(9), len).unwrap();
        let result =
            receive_snapshot_file(&mut receiver, &incoming, len, &SnapshotReceiveProgress::default().begin(9)).await;
        let must_keep_file = matches!(result, Ok(()) | Err(Error::Unavailable(_)));
        let bytes = fs::read(&incoming.path);
        assert!(bytes.is_ok() || !must_keep_file, "a complete or interrupted transfer keeps its file");
        result.map(|()| bytes.unwrap())
    }

    fn snapshot_meta_at(index: u64) -> WireSnapshotMeta {
        WireSnapshotMeta {
            last: Some(crate::wire::WireLogId { term: 1, node: 1, index }),
            ..(&SnapshotMeta::default()).into()
        }
    }

    #[test]
    fn a_partial_file_and_old_snapshots_reduce_the_space_that_is_needed() {
        assert_eq!(bytes_to_install(100, 0, 0), 200);
        assert_eq!(bytes_to_install(100, 60, 0), 140);
        assert_eq!(bytes_to_install(100, 0, 70), 130);
        assert_eq!(bytes_to_install(100, 0, 500), 100, "old snapshots stay until the new one has arrived");
    }

    #[tokio::test]
    async fn a_transfer_resumes_only_after_a_matching_prefix() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all_at(b"statestate", 0).unwrap();
        let mut resume_offset = async |received: &str| {
            let crc = crc32fast::hash(received.as_bytes());
            find_resume_point(&mut file, 10, received.len() as u64, crc).await.unwrap().offset
        };
        assert_eq!(resume_offset("state").await, 5);
        assert_eq!(resume_offset("other").await, 0);
        assert_eq!(resume_offset("statestate!").await, 0);
        assert_eq!(resume_offset("statestate").await, 10);
    }

    #[tokio::test]
    async fn only_a_complete_and_intact_file_is_accepted() {
        let chunk = || SnapshotTransferMessage::Chunk(Bytes::from_static(b"state"));
        let crc = crc32fast::hash(b"statestate");
        let end = || SnapshotTransferMessage::End { crc };
        assert_eq!(receive_scripted_snapshot(10, vec![chunk(), chunk(), end()]).await.unwrap(), b"statestate");
        let refused = [
            ("a wrong checksum", 10, vec![chunk(), chunk(), SnapshotTransferMessage::End { crc: crc ^ 1 }]),
            ("a missing chunk", 10, vec![chunk(), end()]),
            ("more bytes than offered", 9, vec![chunk(), chunk(), end()]),
            ("an unexpected message", 10, vec![chunk(), SnapshotTransferMessage::Failed(String::new())]),
        ];
        for (fault, len, messages) in refused {
            assert!(matches!(receive_scripted_snapshot(len, messages).await, Err(Error::Refused(_))), "{fault}");
        }
        assert!(
            matches!(receive_scripted_snapshot(10, vec![chunk(), chunk()]).await, Err(Error::Unavailable(_))),
            "a transfer without `End` was interrupted, not damaged"
        );
    }
}
