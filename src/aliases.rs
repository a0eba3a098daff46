//! Names that released versions had for items that have been renamed or moved. Programs that use them still compile.
//!
//! Each module here is re-exported, hidden, by the module of the same path: `auth_hook` by `auth::hook`, `root` by the crate`. Code of this
//! package uses today's names. `scripts/nightly.sh api` compares the crate with the last release.

use crate::{
    Ability, Event,
    adapter::PeerAdapter,
    admin::{Operator, Operators},
    auth::{
        Authenticator, ClaimRules, GlobPatterns, Identity, Rights, ShortFingerprint, TokenKey, TokenRefusal,
        claims::SignedClaims, rights::ClaimedRights,
    },
    chat::{
        Chat, SharedState,
        app::{
            AppHandlers, NamespaceHandlers,
            middleware::Middleware,
            socket_handlers::{ConnectPhase, OnEvent, SocketHandlers},
        },
        delivery::{
            lost_sessions::LostSessions,
            seat::{AckSlot, QueueChange, Seat, SeatGone},
            seats::{PendingAttachGuard, Seats},
        },
        external::{commit_change::ChangeError, emit::EmitRequest, post_message::ExternalMessage},
        request::{
            app_event::{AppEvent, SocketEnd},
            history_quota::HistoryQuota,
            inbox::ClientEvent,
            read_marks::PendingReadMarks,
        },
        wire::{
            refusal::ChatRefusal,
            server_events::{EventEncoder, PlayedEvent},
        },
    },
    client::{Transport, TrustedProxies},
    node::upgrade::PendingExec,
    protocol::EventKind,
    socketio::{Ack, EncodedEvent, SocketOutlet},
    workarounds::burst::BurstCache,
};
use http::HeaderMap;
use moim_raft::{
    Store,
    command::{
        Broadcast, Command, MessageChange, Namespace, Position, Room, RoomEntry, SessionEpoch, Sid, Stamp, User,
    },
    state::AppliedCommand,
};
use serde_json::value::RawValue;
use socketioxide::socket::{DisconnectReason, Socket};
use std::{
    fmt::Display,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::OwnedSemaphorePermit;

pub mod root {
    pub use crate::{
        chat::{player, seat, seats},
        node::drain,
        observe::{events, health, metrics, session_report as report},
    };
    pub mod handover {
        pub use crate::node::upgrade::{PendingExec as Leaving, UpgradeContext as InPlace};
    }
}

pub mod admin {
    pub use crate::admin::{record_timeline as watch_clients, respond_to_peer as answer_peer};
    pub mod description {
        pub use crate::admin::status_types::{
            ClusterStatus, DivergedStatus, DrainHolder, ListedNode, NodeList, NodeStatus,
        };
    }
}

pub mod auth {
    pub use crate::auth::{
        AuthBackend as Hook, AuthBackend as Backend, AuthMode as Mode, ClaimRules as Rules, GlobPatterns as Patterns,
        ShortFingerprint as KeyPrint, TokenKey as Key, TokenRefusal as Refusal, TokenVerifier as Tokens,
    };
}

pub mod auth_hook {
    pub use crate::auth::{
        AuthBackend as Backend,
        hook::{AdmittedClient as Admitted, HookDenial as Denied, HookRequest as HookQuestion},
    };
}

pub mod auth_key_file {
    pub use crate::auth::key_file::is_pem_or_json as is_public_form;
}

pub mod auth_token {
    pub use crate::auth::token::{verify as open, verify_with_signer as open_with};
}

pub mod chat {
    pub use crate::{
        chat::{
            SharedState as Shared,
            external::{
                commit_change::ChangeError as NotDone,
                post_message::{ExternalMessage as Posted, command_from_json as said},
            },
            wire::refusal::ChatRefusal as Refused,
        },
        socketio::invalid_name_message as name_rule,
    };
    pub mod emit {
        pub use crate::chat::external::emit::{EmitRequest as Emit, EmitResponse as Emitted};
    }
    pub mod event {
        pub use crate::chat::wire::server_events::{
            ERROR_EVENT as ERROR, EmojiCounts as Counts, EventEncoder as Encoder, Message,
            ReactionAck as ReactionCounts, ReadyPayload as Ready, change_event as change, drain_notice as drain, error,
            error_body as refusal, member_count as members, message_json as message,
            message_with_reactions as message_with, missed_event as missed, ok_ack as ok, presence, ready,
            refusal_ack as refused, relayed_body as relayed, to_raw_json as raw, typing_body,
        };
    }
    pub mod growth {
        pub use crate::chat::request::history_quota::HistoryQuota as HistoryGrowth;
    }
    pub mod loss {
        pub use crate::chat::delivery::lost_sessions::LostSessions as Losses;
    }
    pub mod marks {
        pub use crate::chat::request::read_marks::PendingReadMarks as Marks;
    }
    pub mod player {
        pub use crate::chat::delivery::player::{PlayObservers as Records, play};
    }
    pub mod seat {
        pub use crate::chat::{
            delivery::seat::{AckSlot as CommandTurn, QueueChange as Fill, Seat, SeatBounds, SeatGone as Gone},
            wire::server_events::PlayedEvent as Played,
        };
    }
    pub mod seats {
        pub use crate::chat::delivery::seats::{FanoutWriter as Touched, PendingAttachGuard as Expected, Seats};
    }
    pub mod team {
        pub use crate::chat::app::{
            AppHandlers as Team, HandlerFuture as Run, NamespaceHandlers as Of, OnConnect,
            socket_handlers::SocketHandlers as Own, start_handler as begin,
        };
        pub mod arguments {
            pub use crate::workarounds::arguments::read;
        }
        pub mod call {
            pub use crate::chat::request::app_event::{AppEvent as Call, SocketEnd};
        }
        pub mod ended {
            pub use crate::{SessionEnd, chat::app::session_end::OnSessionEnd as OnEnd, handlers::EndReason};
        }
        pub mod handshake {
            pub use crate::{
                Handshake, Refusal,
                chat::app::handshake::{AdmissionCheck as Admit, AdmittedData, HandshakeAuth},
            };
        }
        pub mod middleware {
            pub use crate::{Event, chat::app::middleware::Middleware};
        }
        pub mod own {
            pub use crate::chat::app::socket_handlers::{
                ConnectPhase as Connecting, HandlerJobs, OnDisconnect, OnEvent, RegisteredHandlers as Registered,
                SocketHandlers as Own,
            };
        }
        pub mod states {
            pub use crate::chat::app::state_map::AppStateMap as States;
        }
    }
    pub mod trace {
        pub use crate::chat::delivery::message_trace::{log_acknowledged as acknowledged, log_sent as sent};
    }
    pub mod volatile {}
}

pub mod chat_connect {

    pub fn register(chat: &crate::chat::Chat, io: &crate::socketio::SocketIo, ns: &str) -> Result<(), String> {
        crate::chat::connect::register_namespace(chat, io, ns, &Default::default())
    }

    pub use crate::chat::{
        connect::register_unserved_fallback as register_unserved, wire::connect_error::ConnectRefusal as Final,
    };
}

pub mod client {
    pub use crate::{
        client::{
            TrustedProxies as Proxies,
            accept::{admission as gate, balancer_probes as balancers, listener, origins},
            engineio as engine, polling_id as tag, proxy as relay, rate_limit as pace,
            transport::{connection, stream, table as transports},
        },
        packet::{frame, polling_body as rewrite},
        workarounds::event_name,
    };
    pub mod session {
        pub mod transport {
            pub use crate::client::Transport;
        }
    }
    pub mod work {
        pub use crate::client::job_tracker::JobTracker as Work;
    }
}

pub mod client_accept {
    pub mod address {
        pub use crate::client::TrustedProxies as Proxies;
    }
}

pub mod node {
    pub use crate::server::{Ended, ExitReason, REMOVED, run, run_in_place};
    pub mod handover {
        pub use crate::node::upgrade::{PendingExec as Leaving, UpgradeContext as InPlace};
    }
}

pub mod socketio {
    pub use crate::socketio::{QueueLimit as Bound, ServerSideHandlers as ServerSide, TargetNodes as Reach};
    pub mod wire {
        pub use crate::peer::{
            PeerEvent, PeerNotice as News, PeerRequest as PeerQuestion, PeerResponse as PeerAnswer, SocketDescription,
            SocketSelection as Selection,
        };
    }
}

pub mod socketio_adapter {
    pub use crate::peer::PeerSendError as Unsendable;
}

pub mod socketio_lifetimes {
    pub use crate::socketio::lifetimes::SocketLifetimes as Lifetimes;
}

pub mod tls {
    pub use crate::tls::PortTls as Tls;
}

#[rustfmt::skip]
impl Operators {
    #[doc(hidden)] pub fn are_named(&self) -> bool { self.is_token_required() }
    #[doc(hidden)] pub fn have(&self, operator: &Operator) -> bool { self.contains(operator) }
}

#[rustfmt::skip]
impl Authenticator {
    #[doc(hidden)] pub async fn lost_key(&self) { self.key_removed().await }
    #[doc(hidden)] pub fn without_token(&self, user: User) -> Identity { self.tokenless_identity(user) }
}

#[rustfmt::skip]
impl ClaimRules {
    #[doc(hidden)] pub fn check_by_two(&self, signed: &SignedClaims, value: [Duration; 2]) -> Result<Identity, TokenRefusal> { self.check_with_two_clocks(signed, value) }
}

#[rustfmt::skip]
impl GlobPatterns {
    #[doc(hidden)] pub fn cover(&self, name: &str) -> bool { self.matches(name) }
}

#[rustfmt::skip]
impl Rights {
    #[doc(hidden)] pub fn claimed(self: &Arc<Self>, value: ClaimedRights<'_>) -> Result<Arc<Self>, &'static str> { self.with_claims(value) }
    #[doc(hidden)] pub fn may_begin_with(&self, user: &str) -> bool { self.may_start_direct(user) }
}

#[rustfmt::skip]
impl TokenKey {
    #[doc(hidden)] pub fn named(self, id: Option<String>) -> Self { self.with_id(id) }
    #[doc(hidden)] pub fn print(&self) -> ShortFingerprint { self.short_fingerprint() }
    #[doc(hidden)] pub fn takes(&self, algorithm: &str) -> bool { self.accepts_algorithm(algorithm) }
}

#[rustfmt::skip]
impl TokenRefusal {
    #[doc(hidden)] pub fn is_passing(&self) -> bool { self.is_transient() }
}

#[rustfmt::skip]
impl Chat {
    #[doc(hidden)] pub async fn change(&self, command: Command) -> Result<AppliedCommand, ChangeError> { self.commit_change(command).await }
    #[doc(hidden)] pub fn end_left(&self) { self.end_orphaned_sessions() }
    #[doc(hidden)] pub fn give_up(&self, seat: &Seat) { self.release_seat(seat) }
    #[doc(hidden)] pub async fn post(&self, command: Command, by: &str) -> Result<(Position, Stamp), ChangeError> { self.post_message(command, by).await }
    #[doc(hidden)] pub fn typing(&self, ns: &Namespace, room: &Room, user: &User, from: &Sid) -> Result<(), ChatRefusal> { self.send_typing(ns, room, user, from) }
    #[doc(hidden)] pub async fn watch_keys(&self) { self.watch_removed_keys().await }
}

#[rustfmt::skip]
impl SharedState {
    #[doc(hidden)] pub fn room_meant(&self, ns: &Namespace, room: Room) -> Room { self.resolve_room(ns, room) }
    #[doc(hidden)] pub fn time(&self) -> Duration { self.cluster_time() }
    #[doc(hidden)] pub fn user_meant(&self, user: User) -> User { self.resolve_user(user) }
}

#[rustfmt::skip]
impl AppHandlers {
    #[doc(hidden)] pub fn of(&self, ns: &str) -> Option<Arc<NamespaceHandlers>> { self.for_namespace(ns) }
    #[doc(hidden)] pub fn served<'a>(&'a self, configured: &'a [String]) -> impl Iterator<Item = &'a str> { self.served_namespaces(configured) }
}

#[rustfmt::skip]
impl Middleware {
    #[doc(hidden)] pub async fn judge(&self, socket: Arc<Socket<PeerAdapter>>, event: Event) -> Result<(), String> { self.check_event(socket, event).await }
}

#[rustfmt::skip]
impl SocketHandlers {
    #[doc(hidden)] pub fn connecting(self: Arc<Self>) -> Option<ConnectPhase> { self.begin_connect_phase() }
    #[doc(hidden)] pub fn disconnected(&self, socket: Arc<Socket<PeerAdapter>>, reason: DisconnectReason) { self.notify_disconnect(socket, reason) }
    #[doc(hidden)] pub fn hand_over(&self) { self.clear_for_upgrade() }
    #[doc(hidden)] pub async fn handlers(&self, event: &str) -> Vec<OnEvent> { self.event_handlers(event).await }
    #[doc(hidden)] pub async fn judge(&self, socket: &Arc<Socket<PeerAdapter>>, event: Event) -> Result<(), String> { self.run_middleware(socket, event).await }
    #[doc(hidden)] pub fn leave(&self, socket: &Socket<PeerAdapter>) { self.save_final_rooms(socket) }
    #[doc(hidden)] pub fn left(&self, socket: &Socket<PeerAdapter>) -> Option<Vec<socketioxide_core::adapter::Room>> { self.final_rooms(socket) }
}

#[rustfmt::skip]
impl LostSessions {
    #[doc(hidden)] pub async fn settled(&self) { self.wait_until_committed().await }
}

#[rustfmt::skip]
impl Seat {
    #[doc(hidden)] pub fn ack(&self, ack: Ack, body: Box<RawValue>) -> Result<QueueChange, SeatGone> { self.write_ack(ack, body) }
    #[doc(hidden)] pub fn answer(&self, slot: AckSlot, ack: Ack, body: Box<RawValue>) { self.ack_command(slot, ack, body) }
    #[doc(hidden)] pub async fn eased(&self) { self.wait_for_capacity().await }
    #[doc(hidden)] pub fn event(&self, event: &PlayedEvent) -> Result<QueueChange, SeatGone> { self.write_event(event) }
    #[doc(hidden)] pub fn event_soon(&self, event: &PlayedEvent) -> Result<QueueChange, SeatGone> { self.batch_event(event) }
    #[doc(hidden)] pub fn flush_like(&self, last: &mut BurstCache) -> Result<QueueChange, SeatGone> { self.flush_sharing_burst(last) }
    #[doc(hidden)] pub fn form_of<'a>(&self, event: &'a PlayedEvent) -> &'a EncodedEvent { self.encoding_of(event) }
    #[doc(hidden)] pub fn is_cut_off(&self) -> bool { self.is_transport_closed() }
    #[doc(hidden)] pub fn is_free(&self) -> bool { self.is_unclaimed() }
    #[doc(hidden)] pub fn is_left(&self) -> bool { self.has_left_namespace() }
    #[doc(hidden)] pub fn is_proved(&self, expires: Option<Duration>, key: Option<ShortFingerprint>) { self.set_credentials(expires, key) }
    #[doc(hidden)] pub fn key(&self) -> Option<ShortFingerprint> { self.signing_key() }
    #[doc(hidden)] pub fn let_go(&self) { self.evict() }
    #[doc(hidden)] pub fn live(&self, event: &EncodedEvent) -> Result<QueueChange, SeatGone> { self.write_unlogged(event) }
    #[doc(hidden)] pub fn live_soon(&self, event: &EncodedEvent) -> Result<QueueChange, SeatGone> { self.batch_unlogged(event) }
    #[doc(hidden)] pub fn notice(&self, event: &EncodedEvent) { self.write_notice(event) }
    #[doc(hidden)] pub fn page(&self, ack: Ack, body: &RawValue) -> Result<(), SeatGone> { self.write_page(ack, body) }
    #[doc(hidden)] pub async fn quiet(&self) -> OwnedSemaphorePermit { self.quiesce().await }
    #[doc(hidden)] pub fn reserve(&self, transport: &Transport, recovery: bool) { self.bind_transport(transport, recovery) }
    #[doc(hidden)] pub async fn settled(&self) { self.replay_finished().await }
    #[doc(hidden)] pub async fn take(&self, outlet: SocketOutlet, ready: Option<&EncodedEvent>, replay: Vec<PlayedEvent>) -> Result<(), SeatGone> { self.attach_socket(outlet, ready, replay).await }
    #[doc(hidden)] pub fn volatile(&self, event: &EncodedEvent) { self.write_volatile(event) }
    #[doc(hidden)] pub async fn written(&self) -> Result<(), SeatGone> { self.wait_until_written().await }
}

#[rustfmt::skip]
impl Seats {
    #[doc(hidden)] pub fn expect(&self, sid: &Sid, rights: &Arc<Rights>) -> PendingAttachGuard<'_> { self.expect_attach(sid, rights) }
    #[doc(hidden)] pub fn let_all_go(&self) { self.evict_all() }
    #[doc(hidden)] pub fn limit(&self, epoch: &SessionEpoch, rights: Arc<Rights>) { self.set_rights(epoch, rights) }
    #[doc(hidden)] pub fn named(&self, ns: &Namespace, rooms: &[Room], users: &[User], sids: &[Sid]) -> Vec<Arc<Seat>> { self.matching(ns, rooms, users, sids) }
    #[doc(hidden)] pub fn on(&self, transport: &Transport) -> Vec<Arc<Seat>> { self.on_transport(transport) }
    #[doc(hidden)] pub fn readable(&self, epoch: &SessionEpoch) -> Vec<Room> { self.readable_rooms(epoch) }
    #[doc(hidden)] pub fn volatile(&self, ns: &Namespace, room: &Room, except: Option<&Sid>, event: &EncodedEvent) { self.send_volatile(ns, room, except, event) }
}

#[rustfmt::skip]
impl EmitRequest {
    #[doc(hidden)] pub fn here(self, chat: &Chat) -> usize { self.send_locally(chat) }
}

#[rustfmt::skip]
impl ExternalMessage<'_> {
    #[doc(hidden)] pub fn command(self, bytes_max: usize) -> Result<Command, ChatRefusal> { self.into_command(bytes_max) }
}

#[rustfmt::skip]
impl AppEvent {
    #[doc(hidden)] pub fn event(self) -> ClientEvent { self.into_client_event() }
}

#[rustfmt::skip]
impl SocketEnd {
    #[doc(hidden)] pub fn tell(self) { self.notify_handlers() }
}

#[rustfmt::skip]
impl HistoryQuota {
    #[doc(hidden)] pub fn take(&self, user: &User, bytes: usize, now: Instant, grows: impl FnOnce() -> bool) -> bool { self.try_charge(user, bytes, now, grows) }
}

#[rustfmt::skip]
impl PendingReadMarks {
    #[doc(hidden)] pub async fn flush_of(&self, store: &Store, ns: &Namespace, user: &User) { self.flush_user(store, ns, user).await }
}

#[rustfmt::skip]
impl ChatRefusal {
    #[doc(hidden)] pub fn arguments(event: &str, wrong: impl Display) -> Self { Self::bad_arguments(event, wrong) }
    #[doc(hidden)] pub fn auth(wrong: impl Display) -> Self { Self::bad_auth(wrong) }
    #[doc(hidden)] pub fn by_program(why: String) -> Self { Self::by_app(why) }
    #[doc(hidden)] pub fn room_name(name: &str) -> Self { Self::bad_room_name(name) }
    #[doc(hidden)] pub fn switched_off(ability: Ability) -> Self { Self::ability_disabled(ability) }
    #[doc(hidden)] pub fn token(why: impl Display) -> Self { Self::bad_token(why) }
    #[doc(hidden)] pub fn wrong(wrong: impl Into<String>) -> Self { Self::invalid_request(wrong) }
}

#[rustfmt::skip]
impl EventEncoder {
    #[doc(hidden)] pub fn broadcast(&self, position: Position, broadcast: &Broadcast) -> PlayedEvent { self.encode_broadcast(position, broadcast) }
    #[doc(hidden)] pub fn changed(&self, room: &Room, position: Position, made: &MessageChange, with_mine: bool) -> PlayedEvent { self.encode_change(room, position, made, with_mine) }
    #[doc(hidden)] pub fn marked(&self, room: &Room, position: Position, message: Position) -> PlayedEvent { self.encode_read_mark(room, position, message) }
    #[doc(hidden)] pub fn name(&self, cluster: &str) { self.set_cluster_id(cluster) }
    #[doc(hidden)] pub fn played(&self, room: &Room, entry: &RoomEntry) -> PlayedEvent { self.encode_entry(room, entry) }
    #[doc(hidden)] pub fn skipped(&self, position: Position) -> PlayedEvent { self.encode_offset_only(position) }
}

#[rustfmt::skip]
impl TrustedProxies {
    #[doc(hidden)] pub fn client(&self, peer: SocketAddr, headers: &HeaderMap) -> SocketAddr { self.client_address(peer, headers) }
}

#[rustfmt::skip]
impl PendingExec {
    #[doc(hidden)] pub fn replace(self) -> io::Error { self.exec_successor() }
}

impl Rights {
    #[doc(hidden)]
    pub fn may_send(&self, event: &str, room: &str) -> bool {
        self.allows(EventKind::named(event).unwrap_or(EventKind::Relayed).spec().right, room)
    }
}
