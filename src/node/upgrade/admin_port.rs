//! Carries the admin port through an upgrade in place, so that its callers notice only a pause.
//!
//! ```text
//! predecessor: finish the running requests, and wind down TLS connections ─▶ (the clients are paused)
//!   ─▶ start no further request ─▶ leave the listener and the idle connections open ─▶ exec
//! successor: rejoin the cluster ─▶ serve those connections, and the ones that wait in the kernel's queue
//! ```
//!
//! The port is paused after the clients, because a backend may call it while it handles a client's last event.

use std::{
    io, mem,
    net::{TcpListener, TcpStream},
    os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::successor_record::adopt_inherited_socket;
use crate::client::pending_work_tracker::{JobGuard, JobTracker};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdminPhase {
    Serving,
    /// Requests are served, but TLS connections are closed, because their keys are lost with the process.
    WindingDown,
    /// No request starts. With `is_inherited`, the next process takes over the sockets if this one stops.
    Paused {
        is_inherited: bool,
    },
}

impl AdminPhase {
    pub fn is_paused(self) -> bool {
        matches!(self, Self::Paused { .. })
    }
}

/// The state that an upgrade in place shares with the admin port. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AdminPortControl {
    phase: watch::Sender<AdminPhase>,
    /// Running requests, and open TLS connections.
    jobs: JobTracker,
    /// Sockets on their way from the previous process, or to the next one.
    sockets: Arc<Mutex<AdminSockets>>,
}

impl AdminPortControl {
    pub(super) fn new() -> Self {
        Self { phase: watch::Sender::new(AdminPhase::Serving), jobs: JobTracker::default(), sockets: Arc::default() }
    }

    pub fn phase(&self) -> AdminPhase {
        *self.phase.borrow()
    }

    pub fn subscribe(&self) -> watch::Receiver<AdminPhase> {
        self.phase.subscribe()
    }

    /// True if the next process takes over the sockets, should this one stop now.
    pub fn is_inherited(&self) -> bool {
        self.phase() == AdminPhase::Paused { is_inherited: true }
    }

    /// Waits until the port is not paused, and returns a job that the next pause waits for.
    pub async fn begin_job(&self) -> JobGuard {
        let mut phase = self.subscribe();
        // The phase stays locked until the job has begun, so that a pause cannot miss it.
        let _unpaused = phase.wait_for(|phase| !phase.is_paused()).await;
        self.jobs.begin()
    }

    pub fn pause(&self, is_inherited: bool) {
        self.phase.send_replace(AdminPhase::Paused { is_inherited });
    }

    pub(super) fn wind_down(&self) -> ResumeAdminPortOnDrop<'_> {
        self.phase.send_replace(AdminPhase::WindingDown);
        ResumeAdminPortOnDrop(Some(self))
    }

    /// Resumes serving, including these inherited connections.
    pub(super) fn resume(&self, inherited: Vec<IdleAdminConnection>) {
        self.sockets.lock().connections.extend(inherited);
        self.phase.send_replace(AdminPhase::Serving);
    }

    pub(super) fn wait_for_current_jobs(&self) -> impl Future<Output = ()> + use<> {
        self.jobs.wait_for_current_jobs()
    }

    pub fn keep_listener(&self, listener: TcpListener) {
        self.sockets.lock().listener = Some(listener);
    }

    pub fn keep_connection(&self, connection: IdleAdminConnection) {
        self.sockets.lock().connections.push(connection);
    }

    pub fn take_sockets(&self) -> AdminSockets {
        mem::take(&mut self.sockets.lock())
    }
}

pub(super) struct ResumeAdminPortOnDrop<'a>(Option<&'a AdminPortControl>);

impl ResumeAdminPortOnDrop<'_> {
    pub fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for ResumeAdminPortOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(control) = self.0 {
            control.resume(Vec::new());
        }
    }
}

/// A connection between two requests.
pub(crate) struct IdleAdminConnection<S = TcpStream> {
    pub stream: S,
    /// The part of the next request that has already been read from `stream`.
    pub unread: Vec<u8>,
}

/// The sockets of the admin port that pass from one process to the next.
#[derive(Default)]
pub(crate) struct AdminSockets {
    pub listener: Option<TcpListener>,
    pub connections: Vec<IdleAdminConnection>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AdminUpgradeRecord {
    listener: Option<RawFd>,
    connections: Vec<AdminConnectionRecord>,
}

#[derive(Serialize, Deserialize)]
struct AdminConnectionRecord {
    fd: RawFd,
    unread: Vec<u8>,
}

impl AdminSockets {
    pub(super) fn adopt(record: AdminUpgradeRecord) -> io::Result<Self> {
        let listener = record.listener.map(adopt_inherited_socket).transpose()?.map(Into::into);
        let connections = record.connections.into_iter().map(|AdminConnectionRecord { fd, unread }| {
            Ok(IdleAdminConnection { stream: adopt_inherited_socket(fd)?.into(), unread })
        });
        Ok(Self { listener, connections: connections.collect::<io::Result<_>>()? })
    }

    pub(super) fn to_upgrade_record(&self) -> AdminUpgradeRecord {
        let connections = self.connections.iter().map(|IdleAdminConnection { stream, unread }| AdminConnectionRecord {
            fd: stream.as_raw_fd(),
            unread: unread.clone(),
        });
        AdminUpgradeRecord {
            listener: self.listener.as_ref().map(AsRawFd::as_raw_fd),
            connections: connections.collect(),
        }
    }

    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.iter().map(|connection| connection.stream.as_fd());
        connections.chain(self.listener.as_ref().map(AsFd::as_fd))
    }
}
