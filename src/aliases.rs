//! The old names of released items that have since been renamed or moved, kept so that existing applications still
//! compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module that it is named after: `auth_hook` by
//! `auth::hook`, and `root` by the crate. The `impl` blocks forward old method names. moim itself uses only the current
//! names.

use crate::{
    Ability, Event,
    adapter::PeerAdapter,
    admin::{Operator, Operators},
    auth::{
        Authenticator, ClaimRules, GlobPatterns, Identity, Rights, ShortKeyFingerprint, TokenKey, TokenRefusal,
        claims::SignatureCheckedClaims, rights::ClaimedRights,
    },
    chat::{
        Chat, ChatState,
        app::{
            AppHandlers, NamespaceHandlers,
            middleware::Middleware,
            socket_handlers::{ConnectPhase, OnEvent, SocketHandlers},
        },
        budget::UserBudgets,
        delivery::seats::{PendingAttachGuard, Seats},
        external::commit_change::ExternalChangeError,
        request::{
            app_event::{AppHandlerEvent, SocketEnd},
            client_event::{ClientEvent, event_bytes},
            read_marks::PendingReadMarks,
        },
        wire::{refusal::ChatRefusal, server_events::room_summary::SummaryEvent},
    },
    client::{Transport, TrustedProxies},
    node::upgrade::PendingUpgradeExec,
    protocol::EventKind,
    session::{
        lost_sessions::PendingSessionLosses,
        offsets::{EventEncoder, EventEncodings},
        seat::{AckOrderSlot, Seat, SeatGone, SeatWriteOutcome},
    },
    socketio::{AckHandle, EncodedEvent, SocketSink},
    workarounds::preframed_events::BurstCache,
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
        observe::{health, metrics, session_attach_history as report},
    };
    pub mod handover {
        pub use crate::node::upgrade::{InPlaceUpgradeContext as InPlace, PendingUpgradeExec as Leaving};
    }
}

pub mod admin {
    pub use crate::admin::{record_cluster_timeline as watch_clients, respond_to_peer as answer_peer};
    pub mod description {
        pub use crate::admin::status_types::{
            ClusterStatus, DivergedStatus, DrainHolder, ListedNode, NodeList, NodeStatus,
        };
    }
}

pub mod auth {
    pub use crate::auth::{
        AuthHookClient as Hook, AuthHookClient as Backend, AuthMode as Mode, ClaimRules as Rules,
        GlobPatterns as Patterns, ShortKeyFingerprint as KeyPrint, TokenKey as Key, TokenRefusal as Refusal,
        TokenVerifier as Tokens,
    };
}

pub mod auth_hook {
    pub use crate::auth::{
        AuthHookClient as Backend,
        hook::{AuthHookAdmission as Admitted, AuthHookDenial as Denied, AuthHookRequest as HookQuestion},
    };
}

pub mod auth_key_file {
    pub use crate::auth::key_file::{is_pem_or_json as is_public_form, parse_key_file as read};
}

pub mod auth_token {
    pub use crate::auth::token::{verify_token_signature as open, verify_token_with_signer as open_with};
}

pub mod chat {
    pub use crate::{
        chat::{
            ChatState as Shared,
            external::{
                commit_change::ExternalChangeError as NotDone,
                post_message::{ExternalMessage as Posted, post_command_from_json as said},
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
            ERROR_EVENT as ERROR, EmojiCounts as Counts, Message, ReactionAck as ReactionCounts, ReadyPayload as Ready,
            error, member_count_event as members, message_change_event as change, message_json as message,
            message_json_with_reactions as message_with, missed_changes_event as missed, ok_ack as ok, presence, ready,
            refusal_ack as refused, refusal_json as refusal, relayed_event_body as relayed, to_raw_json as raw,
            typing_body,
        };
        pub use crate::session::{graceful_close::drain_notice as drain, offsets::EventEncoder as Encoder};
    }
    pub mod growth {
        pub use crate::chat::budget::UserBudgets as HistoryGrowth;
    }
    pub mod loss {
        pub use crate::session::lost_sessions::PendingSessionLosses as Losses;
    }
    pub mod marks {
        pub use crate::chat::request::read_marks::PendingReadMarks as Marks;
    }
    pub mod player {
        pub use crate::chat::delivery::player::{PlayObservers as Records, play};
    }
    pub mod seat {
        pub use crate::session::{
            offsets::EventEncodings as Played,
            seat::{AckOrderSlot as CommandTurn, Seat, SeatBounds, SeatGone as Gone, SeatWriteOutcome as Fill},
        };
    }
    pub mod seats {
        pub use crate::chat::delivery::seats::{FanoutWriter as Touched, PendingAttachGuard as Expected, Seats};
    }
    pub mod team {
        pub use crate::chat::app::{
            AppHandlers as Team, HandlerFuture as Run, NamespaceHandlers as Of, OnConnect,
            socket_handlers::SocketHandlers as Own, start_handler_eagerly as begin,
        };
        pub mod arguments {
            pub use crate::workarounds::event_argument_count::read;
        }
        pub mod call {
            pub use crate::chat::request::app_event::{AppHandlerEvent as Call, SocketEnd};
        }
        pub mod ended {
            pub use crate::{SessionEnd, chat::app::session_end_dispatch::OnSessionEnd as OnEnd, handlers::EndReason};
        }
        pub mod handshake {
            pub use crate::{
                Handshake, Refusal,
                chat::app::admission_check::{AdmissionCheck as Admit, AdmittedData, HandshakeAuth},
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
            pub use crate::chat::app::shared_handler_state::AppStateMap as States;
        }
    }
    pub mod trace {
        pub use crate::chat::delivery::message_trace::{
            trace_message_acked as acknowledged, trace_message_delivered as sent,
        };
    }
    pub mod volatile {}
}

pub mod chat_connect {
    pub use self::register_unserved_fallback as register_unserved;
    pub use crate::session::connect_error::ConnectRefusal as Final;
    use crate::{chat::Chat, session::namespace_registration, socketio::SocketIo};

    pub fn register(chat: &Chat, io: &SocketIo, ns: &str) -> Result<(), String> {
        namespace_registration::register_namespace(&chat.sessions, chat, io, ns)
    }

    pub fn register_unserved_fallback(chat: &Chat, io: &SocketIo) {
        namespace_registration::register_unserved_fallback(&chat.sessions, io)
    }
}

pub mod client {
    pub use crate::{
        client::{
            TrustedProxies as Proxies,
            accept::{balancer_probes as balancers, health_and_admission as gate, listener, origins},
            engineio as engine, polling_id as tag, proxy as relay, rate_limit as pace,
            transport::{connection, stream, table as transports},
        },
        packet::{frame, polling_body as rewrite},
        workarounds::event_name_escapes,
    };
    pub mod session {
        pub mod transport {
            pub use crate::client::Transport;
        }
    }
    pub mod work {
        pub use crate::client::pending_work_tracker::JobTracker as Work;
    }
}

pub mod client_accept {
    pub mod address {
        pub use crate::client::TrustedProxies as Proxies;
    }
}

pub mod http_client {
    use bytes::Bytes;
    use http::{Response, StatusCode};
    use hyper::body::Incoming;

    use crate::http_client::{read_whole_response, status_and_body};

    pub async fn read_status_and_body(
        response: Response<Incoming>,
        bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), String> {
        read_whole_response(response, bytes_max).await.map(status_and_body)
    }
}

pub mod node {
    pub use crate::server::{Ended, ExitReason, REMOVED, run, run_in_place};
    pub mod handover {
        pub use crate::node::upgrade::{InPlaceUpgradeContext as InPlace, PendingUpgradeExec as Leaving};
    }
}

pub mod socketio {
    pub use crate::socketio::{SendQueueLimit as Bound, ServerSideEmitHandlers as ServerSide, TargetNodes as Reach};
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
    pub use crate::socketio::socket_disconnect::SocketLifetimes as Lifetimes;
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
    #[doc(hidden)] pub async fn lost_key(&self) { self.wait_for_key_removal().await }
    #[doc(hidden)] pub fn without_token(&self, user: User) -> Identity { self.tokenless_identity(user) }
}

#[rustfmt::skip]
impl ClaimRules {
    #[doc(hidden)] pub fn check_by_two(&self, signed: &SignatureCheckedClaims, value: [Duration; 2]) -> Result<Identity, TokenRefusal> { self.check_with_two_clocks(signed, value) }
}

#[rustfmt::skip]
impl GlobPatterns {
    #[doc(hidden)] pub fn cover(&self, name: &str) -> bool { self.matches(name) }
}

#[rustfmt::skip]
impl Rights {
    #[doc(hidden)] pub fn claimed(self: &Arc<Self>, value: ClaimedRights<'_>) -> Result<Arc<Self>, &'static str> { self.with_claimed_patterns(value) }
    #[doc(hidden)] pub fn may_begin_with(&self, user: &str) -> bool { self.may_start_direct_chat(user) }
}

#[rustfmt::skip]
impl TokenKey {
    #[doc(hidden)] pub fn named(self, id: Option<String>) -> Self { self.with_key_id(id) }
    #[doc(hidden)] pub fn print(&self) -> ShortKeyFingerprint { self.short_fingerprint() }
    #[doc(hidden)] pub fn takes(&self, algorithm: &str) -> bool { self.accepts_algorithm(algorithm) }
}

#[rustfmt::skip]
impl TokenRefusal {
    #[doc(hidden)] pub fn is_passing(&self) -> bool { self.is_transient() }
}

#[rustfmt::skip]
impl Chat {
    #[doc(hidden)] pub async fn change(&self, command: Command) -> Result<AppliedCommand, ExternalChangeError> { self.commit_external_change(command).await }
    #[doc(hidden)] pub fn end_left(&self) { self.end_orphaned_sessions() }
    #[doc(hidden)] pub fn end_session(&self, epoch: SessionEpoch) { self.sessions.end_session(epoch) }
    #[doc(hidden)] pub fn give_up(&self, seat: &Seat) { self.release_seat(seat) }
    #[doc(hidden)] pub async fn post(&self, command: Command, by: &str) -> Result<(Position, Stamp), ExternalChangeError> { self.post_message(command, by).await }
    #[doc(hidden)] pub fn report_drained_proxy(&self, seats: &[Arc<Seat>]) { self.sessions.report_moving_sessions(seats) }
    #[doc(hidden)] pub fn typing(&self, ns: &Namespace, room: &Room, user: &User, from: &Sid) -> Result<(), ChatRefusal> { self.send_typing(ns, room, user, from) }
    #[doc(hidden)] pub async fn watch_keys(&self) { self.close_clients_on_key_removal().await }
}

#[rustfmt::skip]
impl ChatState {
    #[doc(hidden)] pub fn room_meant(&self, ns: &Namespace, room: Room) -> Room { self.canonical_room(ns, room) }
    #[doc(hidden)] pub fn time(&self) -> Duration { self.cluster_time() }
    #[doc(hidden)] pub fn user_meant(&self, user: User) -> User { self.canonical_user(user) }
}

#[rustfmt::skip]
impl AppHandlers {
    #[doc(hidden)] pub fn of(&self, ns: &str) -> Option<Arc<NamespaceHandlers>> { self.for_namespace(ns) }
    #[doc(hidden)] pub fn served<'a>(&'a self, configured: &'a [String]) -> impl Iterator<Item = &'a str> { self.served_namespaces(configured) }
}

#[rustfmt::skip]
impl Middleware {
    #[doc(hidden)] pub async fn judge(&self, socket: Arc<Socket<PeerAdapter>>, event: Event) -> Result<(), String> { self.check_event(socket, event).await.map(drop) }
}

#[rustfmt::skip]
impl SocketHandlers {
    #[doc(hidden)] pub fn connecting(self: Arc<Self>) -> Option<ConnectPhase> { self.begin_connect_phase() }
    #[doc(hidden)] pub fn disconnected(&self, socket: Arc<Socket<PeerAdapter>>, reason: DisconnectReason) { self.notify_disconnect(socket, reason) }
    #[doc(hidden)] pub fn hand_over(&self) { self.clear_for_upgrade() }
    #[doc(hidden)] pub async fn handlers(&self, event: &str) -> Vec<OnEvent> { self.event_handlers(event).await }
    #[doc(hidden)] pub async fn judge(&self, socket: &Arc<Socket<PeerAdapter>>, event: Event) -> Result<(), String> { self.run_middleware(socket, event).await.map(drop) }
    #[doc(hidden)] pub fn leave(&self, socket: &Socket<PeerAdapter>) { self.save_final_rooms(socket) }
    #[doc(hidden)] pub fn left(&self, socket: &Socket<PeerAdapter>) -> Option<Vec<socketioxide_core::adapter::Room>> { self.final_rooms(socket) }
}

#[rustfmt::skip]
impl PendingSessionLosses {
    #[doc(hidden)] pub async fn settled(&self) { self.wait_until_committed().await }
}

#[rustfmt::skip]
impl Seat {
    #[doc(hidden)] pub fn ack(&self, ack: AckHandle, body: Box<RawValue>) -> Result<SeatWriteOutcome, SeatGone> { self.write_ack(ack, body) }
    #[doc(hidden)] pub fn answer(&self, slot: AckOrderSlot, ack: AckHandle, body: Box<RawValue>) { self.ack_command(slot, ack, body) }
    #[doc(hidden)] pub async fn eased(&self) { self.wait_for_capacity().await }
    #[doc(hidden)] pub fn event(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> { self.write_event(event) }
    #[doc(hidden)] pub fn event_soon(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> { self.batch_event(event) }
    #[doc(hidden)] pub fn flush_like(&self, last: &mut BurstCache) -> Result<SeatWriteOutcome, SeatGone> { self.flush_sharing_burst(last) }
    #[doc(hidden)] pub fn form_of<'a>(&self, event: &'a EventEncodings) -> &'a EncodedEvent { self.choose_event_encoding(event) }
    #[doc(hidden)] pub fn is_cut_off(&self) -> bool { self.is_transport_closed() }
    #[doc(hidden)] pub fn is_free(&self) -> bool { self.is_unclaimed() }
    #[doc(hidden)] pub fn is_left(&self) -> bool { self.has_left_namespace() }
    #[doc(hidden)] pub fn is_proved(&self, expires: Option<Duration>, key: Option<ShortKeyFingerprint>) { self.set_token_expiry_and_key(expires, key) }
    #[doc(hidden)] pub fn key(&self) -> Option<ShortKeyFingerprint> { self.signing_key() }
    #[doc(hidden)] pub fn let_go(&self) { self.evict() }
    #[doc(hidden)] pub fn live(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> { self.write_unlogged(event) }
    #[doc(hidden)] pub fn live_soon(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> { self.batch_unlogged(event) }
    #[doc(hidden)] pub fn notice(&self, event: &EncodedEvent) { self.write_best_effort_event(event) }
    #[doc(hidden)] pub fn page(&self, ack: AckHandle, body: &RawValue) -> Result<(), SeatGone> { self.write_large_ack(ack, body) }
    #[doc(hidden)] pub async fn quiet(&self) -> OwnedSemaphorePermit { self.wait_until_commands_acked().await }
    #[doc(hidden)] pub fn reserve(&self, transport: &Transport, recovery: bool) { self.bind_transport(transport, recovery) }
    #[doc(hidden)] pub async fn settled(&self) { self.wait_for_replay_end().await }
    #[doc(hidden)] pub async fn take(&self, sink: SocketSink, ready: Option<&EncodedEvent>, replay: Vec<EventEncodings>) -> Result<(), SeatGone> { self.attach_socket(sink, ready, replay).await }
    #[doc(hidden)] pub fn volatile(&self, event: &EncodedEvent) { self.write_volatile(event) }
    #[doc(hidden)] pub async fn wait_until_written(&self) -> Result<(), SeatGone> { self.write_flush_marker()?; self.transport().ok_or(SeatGone)?.wait_for_outbound_edits().await; Ok(()) }
    #[doc(hidden)] pub async fn written(&self) -> Result<(), SeatGone> { self.wait_until_written().await }
}

#[rustfmt::skip]
impl Seats {
    #[doc(hidden)] pub fn expect(&self, sid: &Sid, rights: &Arc<Rights>) -> PendingAttachGuard<'_> { self.register_pending_attach(sid, rights) }
    #[doc(hidden)] pub fn let_all_go(&self) { self.evict_all() }
    #[doc(hidden)] pub fn limit(&self, epoch: &SessionEpoch, rights: Arc<Rights>) { self.set_rights(epoch, rights) }
    #[doc(hidden)] pub fn named(&self, ns: &Namespace, rooms: &[Room], users: &[User], sids: &[Sid]) -> Vec<Arc<Seat>> { self.by_rooms_users_or_sids(ns, rooms, users, sids) }
    #[doc(hidden)] pub fn on(&self, transport: &Transport) -> Vec<Arc<Seat>> { self.on_transport(transport) }
    #[doc(hidden)] pub fn on_transport(&self, transport: &Transport) -> Vec<Arc<Seat>> { self.clients.of(transport).seats }
    #[doc(hidden)] pub fn transports(&self) -> Vec<(Transport, Vec<Arc<Seat>>)> { self.clients.all().into_iter().map(|client| (client.transport, client.seats)).collect() }
    #[doc(hidden)] pub fn readable(&self, epoch: &SessionEpoch) -> Vec<Room> { self.readable_rooms(epoch) }
    #[doc(hidden)] pub fn volatile(&self, ns: &Namespace, room: &Room, except: Option<&Sid>, event: &EncodedEvent) { self.send_volatile(ns, room, except, event) }
}

#[rustfmt::skip]
impl AppHandlerEvent {
    #[doc(hidden)] pub fn bytes(&self) -> usize { event_bytes(&self.data) }
    #[doc(hidden)] pub fn event(self) -> ClientEvent { self.into_client_event() }
}

#[rustfmt::skip]
impl SocketEnd {
    #[doc(hidden)] pub fn tell(self) { self.call_disconnect_handlers() }
}

#[rustfmt::skip]
impl UserBudgets {
    #[doc(hidden)] pub fn new(bytes: usize) -> Self { Self::with_limits(bytes, 0, Default::default()) }
    #[doc(hidden)] pub fn take(&self, user: &User, bytes: usize, now: Instant, grows: impl FnOnce() -> bool) -> bool { !grows() || self.of(user).try_charge_stored(bytes as u64, now) }
}

#[rustfmt::skip]
impl PendingReadMarks {
    #[doc(hidden)] pub async fn flush_of(&self, store: &Store, ns: &Namespace, user: &User) { self.flush_user(store, ns, user).await }
}

#[rustfmt::skip]
impl ChatRefusal {
    #[doc(hidden)] pub fn arguments(event: &str, wrong: impl Display) -> Self { Self::bad_arguments(event, wrong) }
    #[doc(hidden)] pub fn auth(wrong: impl Display) -> Self { Self::bad_auth(wrong) }
    #[doc(hidden)] pub fn by_program(why: String) -> Self { Self::by_app_middleware(why) }
    #[doc(hidden)] pub fn room_name(name: &str) -> Self { Self::bad_room_name(name) }
    #[doc(hidden)] pub fn switched_off(ability: Ability) -> Self { Self::ability_disabled(ability) }
    #[doc(hidden)] pub fn token(why: impl Display) -> Self { Self::bad_token(why) }
    #[doc(hidden)] pub fn wrong(wrong: impl Into<String>) -> Self { Self::invalid_request(wrong) }
}

#[rustfmt::skip]
impl EventEncoder {
    #[doc(hidden)] pub fn broadcast(&self, position: Position, broadcast: &Broadcast) -> EventEncodings { self.encode_broadcast(position, broadcast) }
    #[doc(hidden)] pub fn changed(&self, room: &Room, position: Position, made: &MessageChange, with_mine: bool) -> EventEncodings { self.encode_message_change(room, position, made, with_mine) }
    #[doc(hidden)] pub fn marked(&self, room: &Room, position: Position, message: Position) -> EventEncodings { self.encode_read_mark(room, position, message) }
    #[doc(hidden)] pub fn encode_read_mark(&self, room: &Room, position: Position, message: Position) -> EventEncodings { self.encode_summary_event(SummaryEvent::read(room, message, position), None) }
    #[doc(hidden)] pub fn name(&self, cluster: &str) { self.set_cluster_id(cluster) }
    #[doc(hidden)] pub fn played(&self, room: &Room, entry: &RoomEntry) -> EventEncodings { self.encode_room_entry(room, entry) }
    #[doc(hidden)] pub fn skipped(&self, position: Position) -> EventEncodings { self.encode_offset_only(position) }
}

#[rustfmt::skip]
impl TrustedProxies {
    #[doc(hidden)] pub fn client(&self, peer: SocketAddr, headers: &HeaderMap) -> SocketAddr { self.client_address(peer, headers) }
}

#[rustfmt::skip]
impl PendingUpgradeExec {
    #[doc(hidden)] pub fn replace(self) -> io::Error { self.exec_successor() }
}

impl crate::chat::ChatSettings {
    #[doc(hidden)]
    pub fn abilities(&self) -> Vec<&'static str> {
        self.usable_abilities(|_| true)
    }
}

impl ChatRefusal {
    #[doc(hidden)]
    pub fn bad_request(event: &str, wrong: impl Display) -> Self {
        Self::bad_payload(event, EventKind::named(event), wrong)
    }
}

impl Rights {
    #[doc(hidden)]
    pub fn may_send(&self, event: &str, room: &str) -> bool {
        EventKind::named(event)
            .unwrap_or(EventKind::Relayed)
            .spec()
            .action
            .is_none_or(|action| self.allows(action, room))
    }
}
