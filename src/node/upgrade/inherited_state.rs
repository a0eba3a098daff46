//! Holds the connections and files inherited in an upgrade in place, and hands them back to the predecessor in a
//! rollback.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::{AsFd, AsRawFd, RawFd},
    path::Path,
    sync::Arc,
};

use http::HeaderName;
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::{
    admin_port::AdminSockets,
    changed_settings::{ChangedSettings, FormerSettings, was_written_since_process_start},
    inherited_streams::{InheritedPipes, InheritedStream},
    program_check_and_exec::UpgradableProgram,
    proxied_websockets::InheritedProxyState,
    successor_record::{RollbackProgramFiles, UpgradeRecord, adopt_inherited_socket},
};
use crate::{
    client::accept::origins::{AllowedOrigins, LOOPBACK_ORIGINS, OriginVerdict, SameOriginCheckContext},
    config::open_connections::needed_connections,
    node::Node,
};

/// Everything that this process inherited from its predecessor. The node takes it once it can serve the clients; until
/// then, a rollback can hand it back. Clones share the contents.
#[derive(Clone)]
pub struct InheritedState(Arc<Mutex<Option<Inheritance>>>);

pub(super) struct Inheritance {
    pub record: UpgradeRecord,
    /// Listens on the client port. `None` once it was closed, so that the port can be opened anew.
    listener: Option<TcpListener>,
    /// Connections that were waiting on the listener when it was closed.
    accepted: Vec<std::net::TcpStream>,
    pub admin: AdminSockets,
    /// The clients' open, paused connections, in the same order as in the record.
    pub sockets: Vec<InheritedStream>,
    pub proxied: InheritedProxyState,
    /// `None` if the predecessor's version does not pass them on, or if this process is itself a rollback.
    rollback_files: Option<RollbackProgramFiles>,
    former_settings: FormerSettings,
}

impl InheritedState {
    /// Takes ownership of the upgrade record in `fd`, and of every descriptor that it lists.
    ///
    /// # Errors
    /// If the descriptor is not a record, or the record has another format.
    pub fn open(fd: RawFd) -> io::Result<Self> {
        let mut record = UpgradeRecord::read(fd)?;
        let admin = AdminSockets::adopt(std::mem::take(&mut record.admin))?;
        let listener = record.listener.map(adopt_inherited_socket).transpose()?.map(Into::into);
        let mut pipes = InheritedPipes::default();
        let proxied = InheritedProxyState::adopt(&record.relayed, &mut pipes)?;
        let sockets = record.clients.iter().map(|client| pipes.adopt(client.stream())).collect::<io::Result<_>>()?;
        let rollback_files = record.former.map(RollbackProgramFiles::adopt).transpose()?;
        let former_settings = match rollback_files.as_ref().map(RollbackProgramFiles::read_settings) {
            Some(Ok(settings)) => FormerSettings::Known(Box::new(settings)),
            Some(Err(_)) => FormerSettings::Unknown,
            None => FormerSettings::Same, // `note_settings_file` may correct this.
        };
        let inheritance = Inheritance {
            record,
            listener,
            accepted: Vec::new(),
            admin,
            sockets,
            proxied,
            rollback_files,
            former_settings,
        };
        Ok(Self(Arc::new(Mutex::new(Some(inheritance)))))
    }

    /// Reads the contents, or returns `None` if they were taken.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Inheritance) -> Option<T>) -> Option<T> {
        self.0.lock().as_ref().and_then(read)
    }

    /// Takes the contents. No clone can roll back after that.
    pub(super) fn take(&self) -> Option<Inheritance> {
        self.0.lock().take()
    }

    /// A predecessor that did not pass on its settings is assumed to have had the current ones. This marks them as
    /// unknown instead if the settings `file` changed while the predecessor ran.
    pub fn note_settings_file(&self, file: &Path) {
        let mut inner = self.0.lock();
        if let Some(inner) = inner.as_mut()
            && inner.rollback_files.is_none()
            && !inner.is_rollback()
            && was_written_since_process_start(file)
        {
            inner.former_settings = FormerSettings::Unknown;
        }
    }

    /// Returns a duplicate of the inherited listener if it is bound to `address`. Otherwise closes it, because a
    /// listener on `address` may need the same port number.
    pub(crate) fn client_listener_at(&self, address: SocketAddr) -> Option<TcpListener> {
        duplicate_or_close(&mut self.0.lock().as_mut()?.listener, address)
    }

    /// Like [`client_listener_at`](Self::client_listener_at), for the admin port. Its connections are closed with it,
    /// because their callers may not be allowed to reach the new address.
    pub(crate) fn admin_listener_at(&self, address: SocketAddr) -> Option<TcpListener> {
        let mut inner = self.0.lock();
        let admin = &mut inner.as_mut()?.admin;
        let listener = duplicate_or_close(&mut admin.listener, address);
        if listener.is_none() {
            *admin = AdminSockets::default();
        }
        listener
    }

    pub(crate) fn has_admin_listener(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|inheritance| inheritance.admin.listener.is_some())
    }

    /// Closes the listener so that its port can be reopened, keeping the connections that are waiting on it.
    pub(crate) fn close_listener(&self) {
        let mut inner = self.0.lock();
        let Some(Inheritance { listener, accepted, .. }) = inner.as_mut() else { return };
        let Some(listener) = listener.take() else { return };
        if listener.set_nonblocking(true).is_ok() {
            accepted.extend(listener.incoming().map_while(Result::ok));
        }
    }

    /// Takes the connections that [`close_listener`](Self::close_listener) has kept.
    pub(crate) fn take_accepted_connections(&self) -> Vec<TcpStream> {
        let accepted = self.0.lock().as_mut().map(|inner| std::mem::take(&mut inner.accepted)).unwrap_or_default();
        accepted
            .into_iter()
            .filter_map(|tcp| tcp.set_nonblocking(true).and_then(|()| TcpStream::from_std(tcp)).ok())
            .collect()
    }

    pub(crate) fn restore_workers(&self, node: &Node) {
        let inner = self.0.lock();
        let tables = inner.as_ref().and_then(|inner| inner.record.workers.as_ref());
        if let Some(tables) = tables
            && node.workers.is_enabled()
        {
            node.workers.import_tables(tables);
        }
    }

    /// True if an inherited client is a page whose origin is not among these.
    pub(crate) fn has_page_outside(&self, origins: &AllowedOrigins) -> bool {
        self.0.lock().as_ref().is_some_and(|inheritance| inheritance.has_page_outside(origins))
    }

    pub fn can_roll_back(&self) -> bool {
        self.0.lock().as_ref().is_some_and(Inheritance::can_roll_back)
    }

    /// Rolls back: replaces this process with its predecessor, which resumes the clients. `why` is reported to the
    /// operator. Returns only if that fails.
    pub fn roll_back(&self, why: &str) -> io::Error {
        match UpgradableProgram::of_this_process() {
            Ok(program) => self.exec_predecessor(&program, why),
            Err(error) => error,
        }
    }

    pub(super) fn exec_predecessor(&self, program: &UpgradableProgram, why: &str) -> io::Error {
        match self.take() {
            Some(inheritance) => inheritance.exec_predecessor(program, why),
            None => no_predecessor_error(),
        }
    }
}

impl Inheritance {
    pub fn client_count(&self) -> usize {
        self.sockets.len() + self.proxied.websocket_count() + self.record.polling.len()
    }

    pub fn can_roll_back(&self) -> bool {
        self.rollback_files.is_some()
    }

    fn is_rollback(&self) -> bool {
        self.record.failed.is_some()
    }

    pub fn changed_settings(&self, node: &Node) -> ChangedSettings {
        // A client that another node proxies to this node counts against that other node's capacity.
        let direct = self.record.clients.iter().filter(|client| client.relayed_as.is_none()).count();
        let connections = needed_connections(direct + self.proxied.websocket_count(), self.record.polling.len());
        if let FormerSettings::Known(former) = &self.former_settings
            && former.origins == ["*"]
            && node.config.origins == [LOOPBACK_ORIGINS]
            && node.config.allowed_origins().is_ok_and(|origins| !self.has_page_outside(&origins))
        {
            // The default of `origins` is narrower than in 0.5.0, but that concerns none of the clients.
            let mut former = former.clone();
            former.origins.clone_from(&node.config.origins);
            return ChangedSettings::new(&FormerSettings::Known(former), &node.config, connections);
        }
        ChangedSettings::new(&self.former_settings, &node.config, connections)
    }

    fn has_page_outside(&self, origins: &AllowedOrigins) -> bool {
        let websockets = self.record.clients.iter().map(|client| &client.headers);
        websockets.chain(self.record.polling.iter().map(|client| &client.headers)).any(|headers| {
            let parsed = headers
                .iter()
                .filter_map(|(name, value)| Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?)));
            origins.check(&parsed.collect(), SameOriginCheckContext::default()) == OriginVerdict::Refused
        })
    }

    pub fn drop_clients(&mut self) {
        self.sockets.clear();
        self.record.clients.clear();
        self.record.polling.clear();
        self.proxied = InheritedProxyState::default();
    }

    fn exec_predecessor(mut self, program: &UpgradableProgram, why: &str) -> io::Error {
        let Some(rollback_files) = &self.rollback_files else { return no_predecessor_error() };
        // The predecessor gets no binary to roll back to, and learns from `failed` that this is a rollback.
        self.record.former = None;
        self.record.failed = Some(why.to_owned());
        self.record.listener = self.listener.as_ref().map(AsRawFd::as_raw_fd);
        self.record.admin = self.admin.to_upgrade_record();
        let mut kept_fds: Vec<_> =
            self.sockets.iter().chain(self.proxied.streams()).filter_map(InheritedStream::fd).collect();
        kept_fds.extend(self.listener.as_ref().map(AsFd::as_fd));
        kept_fds.extend(self.admin.fds());
        match self.record.write() {
            Ok(record) => program.roll_back(rollback_files, &record, &kept_fds),
            Err(error) => error,
        }
    }
}

fn duplicate_or_close(listener: &mut Option<TcpListener>, address: SocketAddr) -> Option<TcpListener> {
    let accepts_any_port = address.port() == 0;
    let is_at_address = listener.as_ref()?.local_addr().is_ok_and(|bound| bound == address || accepts_any_port);
    if !is_at_address {
        *listener = None;
    }
    listener.as_ref()?.try_clone().ok()
}

fn no_predecessor_error() -> io::Error {
    io::Error::other("there is no predecessor to roll back to")
}
