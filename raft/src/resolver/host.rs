//! A single host name: runs its DNS lookups, and connects to its addresses.
//!
//! Every connection starts a lookup or joins the pending one, but waits only briefly (the lookup's *head start*) before
//! it dials the addresses known so far. These may have been *saved* by an earlier process.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{sleep, timeout},
};

use super::lookup_state::{LookupProblem, LookupState};

/// A healthy name server responds within this time, so an address that now belongs to another machine is not dialed.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(20);
/// The head start of the process's first lookup for a [`Remote::Unverified`], because a saved address may be very old.
const SAVED_ADDRESS_HEAD_START: Duration = Duration::from_secs(2);
/// If an address does not respond within this time, the next is dialed in parallel, as in RFC 8305.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The C library waits 5 s for each dead name server.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// Whether the other side of a connection proves who it is, which determines the harm that a stale address can do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Remote {
    /// A node. Another machine at its address fails the handshake, so any known address is dialed at once.
    Verified,
    /// An HTTP server. Another server at its address would get the request, and might report success. The addresses of
    /// a name that no longer exists are therefore not dialed, and saved ones only after a wait.
    Unverified,
}

impl Remote {
    fn dialable_addresses(self, state: &LookupState) -> &[SocketAddr] {
        if self == Self::Unverified && state.is_unknown_name() { &[] } else { &state.addresses }
    }
}

pub(super) type LookupFunction = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// A name with its addresses, or an IP address. Clones share the addresses and the pending lookup.
#[derive(Clone)]
pub struct Host(Arc<SharedHost>);

struct SharedHost {
    name: String,
    /// `None` for an IP address.
    lookup: Option<LookupFunction>,
    state: watch::Sender<LookupState>,
}

impl Host {
    pub(super) fn named(name: &str, lookup: LookupFunction) -> Self {
        Self(Arc::new(SharedHost { name: name.to_owned(), lookup: Some(lookup), state: watch::Sender::default() }))
    }

    pub(super) fn at_address(address: IpAddr) -> Self {
        let host = Self(Arc::new(SharedHost { name: address.to_string(), lookup: None, state: Default::default() }));
        host.set_initial_addresses(&[address]);
        host
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Connects to the first address that accepts. The caller sets the timeout, which does not cancel the lookup.
    ///
    /// # Errors
    /// If the host has no address and its lookup fails, or if every known address refuses. In the second case a pending
    /// lookup is not awaited, because a failover depends on a quick refusal.
    pub async fn connect(&self, port: u16, remote: Remote) -> io::Result<TcpStream> {
        let lookup_began = self.begin_lookup();
        if let Some(began) = lookup_began {
            let may_be_saved_address = remote == Remote::Unverified && !self.0.state.borrow().was_looked_up();
            let head_start = if may_be_saved_address { SAVED_ADDRESS_HEAD_START } else { LOOKUP_HEAD_START };
            self.wait_for_lookup(began, head_start).await;
        }
        self.dial_each_address(port, remote, lookup_began).await
    }

    /// Each round dials one more address, then waits for an attempt to end, a lookup result or the attempt delay.
    /// A lookup is identified by its start time, here `lookup_began`.
    async fn dial_each_address(
        &self,
        port: u16,
        remote: Remote,
        lookup_began: Option<Instant>,
    ) -> io::Result<TcpStream> {
        let mut changes = self.0.state.subscribe();
        let mut dialed = Vec::new();
        let mut attempts = FuturesUnordered::new();
        let mut dial_error = None;
        loop {
            let (next_address, lookup_error) = {
                let state = changes.borrow_and_update();
                let dialable = remote.dialable_addresses(&state);
                let next_address = dialable.iter().find(|address| !dialed.contains(*address)).copied();
                let has_lookup_ended = state.pending_since != lookup_began;
                let lookup_error = if has_lookup_ended { state.error.clone() } else { None };
                (next_address, lookup_error)
            };
            if let Some(mut address) = next_address {
                dialed.push(address);
                address.set_port(port);
                attempts.push(TcpStream::connect(address));
            } else if attempts.is_empty() {
                if let Some(error) = dial_error.take() {
                    return Err(error);
                }
                if let Some(why) = lookup_error {
                    return Err(io::Error::other(format!("name resolution of {} fails ({why})", self.name())));
                }
                // There was no address to dial, but the pending lookup may still bring one.
            }
            tokio::select! {
                Some(attempt) = attempts.next() => match attempt {
                    Ok(stream) => return Ok(stream),
                    Err(error) => dial_error = Some(error),
                },
                _ = changes.changed() => {}
                () = sleep(CONNECTION_ATTEMPT_DELAY), if next_address.is_some() => {}
            }
        }
    }

    /// Waits for this process's first lookup. A caller that connects only once does this before starting its timeout,
    /// so that it does not mistake a slow name server for a dead host. All calls share one deadline.
    pub async fn wait_for_first_lookup(&self) {
        if self.0.state.borrow().was_looked_up() {
            return;
        }
        if let Some(began) = self.begin_lookup() {
            self.wait_for_lookup(began, FIRST_LOOKUP_TIMEOUT).await;
        }
    }

    /// Looks the name up, and returns the addresses that [`Host::connect`] would dial for a [`Remote::Unverified`].
    pub(crate) async fn current_addresses(&self) -> Vec<IpAddr> {
        if !self.0.state.borrow().was_looked_up() {
            self.wait_for_first_lookup().await;
        } else if let Some(began) = self.begin_lookup() {
            self.wait_for_lookup(began, LOOKUP_HEAD_START).await;
        }
        let mut addresses = if self.is_unknown_name() { Vec::new() } else { self.sorted_addresses() };
        addresses.dedup();
        addresses
    }

    /// True if a name server has responded that the name has no address.
    pub fn is_unknown_name(&self) -> bool {
        self.0.state.borrow().is_unknown_name()
    }

    /// True if nothing is known about the host: it has no address, and no name server has said that there is none.
    pub fn is_unresolved(&self) -> bool {
        !self.has_address() && !self.is_unknown_name()
    }

    fn has_address(&self) -> bool {
        !self.0.state.borrow().addresses.is_empty()
    }

    pub(super) fn sorted_addresses(&self) -> Vec<IpAddr> {
        let mut addresses: Vec<_> = self.0.state.borrow().addresses.iter().map(SocketAddr::ip).collect();
        addresses.sort_unstable();
        addresses
    }

    pub(super) fn set_initial_addresses(&self, addresses: &[IpAddr]) {
        self.0.state.send_if_modified(|state| {
            let has_no_address = state.addresses.is_empty();
            if has_no_address {
                state.addresses = addresses.iter().map(|address| SocketAddr::new(*address, 0)).collect();
            }
            has_no_address
        });
    }

    pub(super) fn record_use(&self) {
        self.modify_without_notifying(|state| state.last_use = Some(Instant::now()));
    }

    fn modify_without_notifying(&self, modify: impl FnOnce(&mut LookupState)) {
        self.0.state.send_if_modified(|state| {
            modify(state);
            false
        });
    }

    /// True if the host was used recently, or something besides the resolver holds it.
    pub(super) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1 || self.0.state.borrow().was_used_recently(Instant::now())
    }

    pub(super) fn refresh(&self) {
        if self.0.state.borrow().is_due_for_refresh(Instant::now()) {
            self.begin_lookup();
        }
    }

    pub(super) fn problem(&self) -> Option<LookupProblem> {
        self.0.state.borrow().problem(self.name(), Instant::now())
    }

    /// Starts a lookup unless one is pending. Returns when the pending lookup began, or `None` for an IP address.
    ///
    /// The lookup runs on a detached thread and stores its result in `state`. A runtime waits for blocking tasks at
    /// shutdown, so with `spawn_blocking` a dead name server would delay the process's exit.
    fn begin_lookup(&self) -> Option<Instant> {
        let lookup = self.0.lookup.clone()?;
        let now = Instant::now();
        let mut earlier_lookup_began = None;
        self.modify_without_notifying(|state| {
            earlier_lookup_began = state.pending_since;
            if earlier_lookup_began.is_none() {
                state.begin_lookup(now);
            }
        });
        if earlier_lookup_began.is_some() {
            return earlier_lookup_began;
        }
        let name = self.name().to_owned();
        let state = self.0.state.clone();
        let look_up = move || end_lookup(&state, lookup(&name));
        if let Err(error) = thread::Builder::new().name("resolver".to_owned()).spawn(look_up) {
            end_lookup(&self.0.state, Err(error));
        }
        Some(now)
    }

    /// Waits until the lookup that started at `began` has ended, or has run for `limit`.
    async fn wait_for_lookup(&self, began: Instant, limit: Duration) {
        let remaining = limit.saturating_sub(began.elapsed());
        if !remaining.is_zero() {
            _ = timeout(remaining, self.0.state.subscribe().wait_for(|state| state.pending_since != Some(began))).await;
        }
    }
}

fn end_lookup(state: &watch::Sender<LookupState>, result: io::Result<Vec<SocketAddr>>) {
    state.send_modify(|state| state.end_lookup(result.map_err(|error| error.to_string()), Instant::now()));
}
