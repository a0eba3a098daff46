//! The predecessor, which is the process that is replaced: pauses its clients.

mod end;

use std::{
    collections::HashMap,
    iter,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use moim_raft::Ticket;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};

pub use self::end::Leaving;
use super::{
    UpgradeAnswer, UpgradeRefused,
    client::{KeptClient, MOVED_AWAY, move_away},
    program::Program,
};
use crate::{
    chat::{
        Chat,
        delivery::{graceful_close, seat::Seat},
    },
    client::Transport,
    node::Node,
};

/// Timeout for clients that are connecting to enter their namespaces.
const ARRIVED: Duration = Duration::from_secs(1);
/// Timeout for committing one command. With a slower log, the clients would be paused for too long.
const LOG: Duration = Duration::from_secs(2);
/// Timeout of each step for each client. The time that the log takes for two commands is added to it.
const STEP: Duration = Duration::from_millis(250);
/// Timeout for the application's handlers and requests. The operator's request waits meanwhile, and so do new clients.
const WORK: Duration = Duration::from_secs(7);
/// Timeout for syncing the machine's disks, while the clients are still served.
const SYNCED: Duration = Duration::from_secs(1);
/// Timeout for the other nodes to report whether they can keep proxied WebSockets.
const TOLD: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

/// Waits until an operator requests an upgrade and every client is paused for it. Refuses each request if there is no
/// program to replace this process.
pub async fn leave(node: &Node, mut asked: mpsc::Receiver<UpgradeAnswer>, listener: Weak<TcpListener>) -> Resting<'_> {
    loop {
        let (Some(answer), Some(listener)) = (asked.recv().await, listener.upgrade()) else {
            return std::future::pending().await;
        };
        let begun = match &node.handover.program {
            Some(program) => Resting::begin(node, program, listener).await,
            None => Err(UpgradeRefused::NeedsRestart("this process cannot replace itself".to_owned())),
        };
        match begun {
            Ok(resting) => {
                // An error means that the operator has gone.
                _ = answer.send(Ok(()));
                return resting;
            }
            Err(refused) => {
                tracing::warn!("not upgraded in place: {refused}");
                _ = answer.send(Err(refused));
            }
        }
    }
}

/// A node whose clients are paused. Dropping this value resumes them, and undoes the other preparations.
pub struct Resting<'a> {
    node: &'a Node,
    program: Program,
    listener: Arc<TcpListener>,
    clients: Vec<KeptClient>,
    /// Timeout of each step for each client.
    step: Duration,
    silent_since: SystemTime,
    /// Number of clients that were closed because they cannot be kept.
    closed: usize,
    /// True if the successor has reported its settings.
    names_settings: bool,
    /// True if the successor and all other nodes can keep proxied WebSockets and polling sessions.
    keeps_all_kinds: bool,
    is_final: bool,
}

impl<'a> Resting<'a> {
    /// # Errors
    /// If the node cannot be upgraded now. Its clients are then served as before.
    async fn begin(node: &'a Node, program: &Program, listener: Arc<TcpListener>) -> Result<Self, UpgradeRefused> {
        let until = Instant::now() + WORK;
        node.handover.has_arrived().await;
        must_be_ready(node)?;
        let next = program.check(node, node.store.read(|state| state.level())).await?;
        if let Some(next) = &next {
            next.try_out(node).await?;
            node.handover.next_admin.send_replace(Some(next.admin).filter(|admin| *admin != node.config.admin));
        }
        take_token(node).await?;
        sync_disks().await;
        let keeps_all_kinds =
            next.as_ref().is_some_and(|next| next.keeps_all_kinds) && node.store.can_park_tunnels(TOLD).await;
        let mut resting = Self {
            node,
            program: program.clone(),
            listener,
            clients: Vec::new(),
            step: STEP,
            silent_since: SystemTime::now(),
            closed: 0,
            names_settings: next.is_some(),
            keeps_all_kinds,
            is_final: false,
        };
        node.store.hand_over().await;
        // The token is taken once more, to measure the current commit latency.
        let started = Instant::now();
        timeout(LOG, take_token(node)).await.unwrap_or_else(|_| Err(too_slow()))?;
        resting.step += started.elapsed() * 2;
        // Polling clients get their acks only while connections are accepted.
        let mut working = node.chat.transports.all();
        working.retain(|transport| !transport.work().handlers.is_idle());
        finish(until, join_all(working.iter().map(graceful_close::finish_work))).await?;
        node.handover.accepts.send_replace(false);
        resting.all_arrived().await;
        finish(until, node.drain.routes.requests.idle()).await?;
        resting.move_others_away(until).await;
        finish(until, node.drain.handlers_returned()).await?;
        resting.silent_since = SystemTime::now();
        tracing::info!(
            clients = resting.clients.len(),
            "upgrading in place: waiting until the answers to all clients are written"
        );
        resting.rest().await;
        finish(until, node.drain.handlers_returned()).await?;
        // The node may have lost its quorum meanwhile. Then no command completes, and the successor could not resume
        // the clients.
        must_be_ready(node)?;
        let any = |is: fn(&KeptClient) -> bool| resting.clients.iter().any(is);
        if any(|client| client.is_late) && !any(|client| client.is_at_rest) {
            return Err(too_slow());
        }
        Ok(resting)
    }

    /// Waits until the clients that were accepted last are in their namespaces.
    async fn all_arrived(&self) {
        let Node { chat, handover, .. } = self.node;
        // Polling clients cannot finish connecting, because each of their requests may need a new connection.
        let arrives = |seated: &Seated, each: &Transport| each.is_websocket() && !seated.contains_key(&each.id());
        let is_seated = |seated: &Seated| !chat.transports.all().iter().any(|each| arrives(seated, each));
        let until = Instant::now() + ARRIVED;
        loop {
            // The client port may still accept one more connection.
            sleep(LOOK).await;
            if Instant::now() > until || handover.arriving.is_empty() && is_seated(&seated(chat)) {
                return;
            }
        }
    }

    /// Sorts the clients into those that are kept and the others, which are closed as in a drain.
    async fn move_others_away(&mut self, until: Instant) {
        let Node { chat, relay, .. } = self.node;
        let (mut seated, mut closing) = (seated(chat), Vec::new());
        for transport in chat.transports.all() {
            let seats = seated.remove(&transport.id()).unwrap_or_default();
            match KeptClient::new(&chat.team, &transport, &seats, self.keeps_all_kinds) {
                Some(client) => self.clients.push(client),
                None => closing.push(move_away(transport, seats, self.step, until)),
            }
        }
        let passing = || if self.keeps_all_kinds { relay.tls_websockets() } else { relay.websockets() };
        self.closed = closing.len() + passing();
        let relayed = async {
            match self.keeps_all_kinds {
                true => relay.leave_except_plain().await,
                false => relay.leave(iter::repeat_with(Instant::now)).await,
            }
            while passing() > 0 {
                sleep(LOOK).await;
            }
        };
        // Clients that are still here after that are cut off when the process ends.
        _ = tokio::join!(join_all(closing), timeout(MOVED_AWAY, relayed));
    }

    /// Pauses the clients that are kept.
    async fn rest(&mut self) {
        let (chat, step) = (&self.node.chat, self.step);
        join_all(self.clients.iter_mut().map(|client| client.stop_reading(step))).await;
        // The seats are read only now, because a client may have entered another namespace since it was sorted.
        let mut seated = seated(chat);
        let resting = self.clients.iter_mut().map(|client| {
            let seats = seated.remove(&client.transport.id()).unwrap_or_default();
            client.rest(&chat.team, seats, step)
        });
        join_all(resting).await;
        // Marks that are not in the log within the timeout are lost, as after a crash.
        _ = timeout(step, chat.marks.flush(&chat.store)).await;
        // Clients whose end is not in the log within the timeout stay online until `presence.grace` is over.
        _ = timeout(step, self.all_have_left()).await;
    }

    /// Waits until the log has the end of every session whose client has left. The successor does not know these
    /// sessions.
    async fn all_have_left(&self) {
        while self.node.chat.seats.all().iter().any(|seat| seat.has_ended()) {
            sleep(LOOK).await;
        }
    }
}

impl Drop for Resting<'_> {
    fn drop(&mut self) {
        if self.is_final {
            return;
        }
        self.clients.iter().for_each(|client| client.go_on());
        self.node.handover.accepts.send_replace(true);
        let Node { store, health, .. } = self.node;
        // An operator may have begun a drain meanwhile, which needs the token.
        if !health.is_draining() {
            store.propose(store.undrain(store.incarnation()), Ticket::nobody());
        }
    }
}

/// Syncs all of the machine's pending writes, such as the new program. Otherwise sled would wait for them when the
/// successor opens its checkpoint, while the clients are paused.
async fn sync_disks() {
    // The successor waits for the rest if this takes longer.
    _ = timeout(SYNCED, tokio::task::spawn_blocking(rustix::fs::sync)).await;
}

/// The seats of each transport, by its id.
type Seated = HashMap<u64, Vec<Arc<Seat>>>;

fn seated(chat: &Chat) -> Seated {
    chat.seats.transports().into_iter().map(|(transport, seats)| (transport.id(), seats)).collect()
}

/// Waits for work of the application until `deadline`. Work that is already done succeeds even after the deadline.
async fn finish(until: Instant, work: impl Future) -> Result<(), UpgradeRefused> {
    let why = "handlers or requests of this program are still running; try again later, or restart the node, which waits for \
               them up to drain.deadline";
    timeout_at(until, work).await.map(drop).map_err(|_| UpgradeRefused::NotNow(why.to_owned()))
}

fn too_slow() -> UpgradeRefused {
    UpgradeRefused::NotNow("the log, or this machine, is too slow now; try again later".to_owned())
}

fn must_be_ready(node: &Node) -> Result<(), UpgradeRefused> {
    match node.health.reasons().into_iter().next() {
        None => Ok(()),
        Some(reason) => Err(UpgradeRefused::NotNow(format!("{}; upgrade it when it is ready", reason.why))),
    }
}

/// Takes the drain token. The successor releases it when it is ready.
async fn take_token(node: &Node) -> Result<(), UpgradeRefused> {
    node.drain.take_token(false).await.map_err(|refused| UpgradeRefused::NotNow(refused.0))
}
