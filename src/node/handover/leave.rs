//! The process that is replaced: brings its clients to rest.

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

/// Longest time that clients which are connecting get to arrive.
const ARRIVED: Duration = Duration::from_secs(1);
/// Longest time that the log may take for a command. If it takes longer, the clients would be silent for too long.
const LOG: Duration = Duration::from_secs(2);
/// Time that each client gets for each step, beside the time that the log takes for two commands.
const STEP: Duration = Duration::from_millis(250);
/// Longest time for the team's handlers and requests. The operator's request waits meanwhile, and so do new clients.
const WORK: Duration = Duration::from_secs(7);
/// Longest wait for the machine's disks, while the clients are still served.
const SYNCED: Duration = Duration::from_secs(1);
/// Longest time that the other nodes get to say whether they can keep relayed WebSockets.
const TOLD: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

/// Waits until an operator asks for an upgrade, and every client is at rest for it. Refuses each if there is no program to go on
/// with.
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

/// A node whose clients are at rest. Dropping this value takes everything back.
pub struct Resting<'a> {
    node: &'a Node,
    program: Program,
    listener: Arc<TcpListener>,
    clients: Vec<KeptClient>,
    /// Longest time that each client gets for each step.
    step: Duration,
    silent_since: SystemTime,
    /// Number of clients that were moved away.
    closed: usize,
    /// True if the successor has named its settings.
    names_settings: bool,
    /// True if the successor and all other nodes can keep relayed WebSockets and sessions that poll.
    keeps_all_kinds: bool,
    is_final: bool,
}

impl<'a> Resting<'a> {
    /// # Errors
    /// When the node cannot be upgraded now. Its clients are served as before then.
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
        // The token is taken once more, because that shows how long the log takes for a command now.
        let asked = Instant::now();
        timeout(LOG, take_token(node)).await.unwrap_or_else(|_| Err(too_slow()))?;
        resting.step += asked.elapsed() * 2;
        // Clients that poll get their answers only while connections are accepted.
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
        // The node may have lost its quorum meanwhile. Then no command is answered, and the next process would not get its clients
        // back.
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
        // Clients that poll cannot arrive, because each of their requests may need a new connection.
        let arrives = |seated: &Seated, each: &Transport| each.is_websocket() && !seated.contains_key(&each.id());
        let is_seated = |seated: &Seated| !chat.transports.all().iter().any(|each| arrives(seated, each));
        let until = Instant::now() + ARRIVED;
        loop {
            // The client port may just accept one more.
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

    /// Brings the clients to rest.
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
        // Marks that are not in the log by then are lost, as after a crash.
        _ = timeout(step, chat.marks.flush(&chat.store)).await;
        // Clients whose end is not in the log by then stay online until `presence.grace` is over.
        _ = timeout(step, self.all_have_left()).await;
    }

    /// Waits until the log has the end of every session whose client has left. The next process does not know them.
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

/// Writes everything that the machine has not written yet, such as the new program. sled waits for that when the successor
/// opens its checkpoint, and the clients are silent by then.
async fn sync_disks() {
    // The successor waits for the rest if this takes longer.
    _ = timeout(SYNCED, tokio::task::spawn_blocking(rustix::fs::sync)).await;
}

/// The seats of each transport, by its id.
type Seated = HashMap<u64, Vec<Arc<Seat>>>;

fn seated(chat: &Chat) -> Seated {
    chat.seats.transports().into_iter().map(|(transport, seats)| (transport.id(), seats)).collect()
}

/// Waits for work of the team's program. Work that is done already never fails, however late it is.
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

/// Takes the drain token. The next process gives it back when it is ready.
async fn take_token(node: &Node) -> Result<(), UpgradeRefused> {
    node.drain.take_token(false).await.map_err(|refused| UpgradeRefused::NotNow(refused.0))
}
