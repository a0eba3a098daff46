//! Reads a client's identity from the `auth` of its CONNECT and from the first request of its transport.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{Uri, request::Parts};
use moim_raft::command::{Namespace, SessionEpoch, User};
use serde_json::value::RawValue;

use super::denial::Denial;
use crate::{
    auth::{
        self, Authenticator, Identity, Rights, ShortKeyFingerprint, TokenRefusal, TokenVerifier,
        claims::{InfoSource, SignedToken},
        hook::AuthHookRequest,
    },
    chat::request::store_profile::PresentedProfile,
    client::request,
    deploy::evidence::Fingerprint,
    json::{self, RawJsonObject},
    limits::{
        log_throttle::LogThrottle,
        outcomes::{CauseClass, ClientCause},
    },
    session::{
        connect_error::ConnectRefusal,
        random_ids::{PID_CHARS, random_text},
        refusals::RefusedClient,
    },
    socketio::invalid_name_message,
};

/// Fields of `auth` that concern only the session, and are not forwarded to the application's backend.
const SESSION_AUTH_FIELDS: [&str; 3] = ["pid", "offset", "csr"];
/// Fields of `auth` that clients often use for their name. A server that trusts every client reads only `user`.
const IGNORED_AUTH_USER_FIELDS: [&str; 6] = ["username", "userName", "userId", "name", "id", "token"];
static IGNORED_USER_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(3600));
const GUEST_NAME_CHARS: usize = 12;
const EMPTY_JSON_STRING: &str = r#""""#;

/// An authenticated client that is awaiting admission, with the pid and offset of its previous session.
pub struct IdentifiedClient {
    pub ns: Namespace,
    pub user: User,
    pub guest: bool,
    pub rights: Arc<Rights>,
    /// When the client's token or the backend's response expires, since the Unix epoch. `None` if it never does.
    pub expires: Option<Duration>,
    /// The key that signed the token, if that key comes from a file.
    pub signing_key: Option<ShortKeyFingerprint>,
    /// JSON that other users may see.
    pub info: Option<String>,
    pub(crate) info_source: InfoSource,
    /// A note from the application's backend, to be stored with the session.
    pub session_note: Option<Vec<u8>>,
    /// The secret of the previous session.
    pub pid: Option<String>,
    /// The offset of the last event that the client received.
    pub offset: Option<String>,
    /// True if the client is sent a `pid` and offsets: see [`client_supports_recovery`].
    pub recovery: bool,
    pub arrived_at: Instant,
}

impl IdentifiedClient {
    pub(super) fn profile(&self, session: &SessionEpoch) -> PresentedProfile<'_> {
        let is_recovery = session.generation > 1;
        PresentedProfile { info: self.info.as_deref(), source: self.info_source, is_guest: self.guest, is_recovery }
    }
}

/// A CONNECT as the client sent it.
pub struct ConnectRequest<'a> {
    pub ns: Namespace,
    auth: Option<RawJsonObject<'a>>,
    first_request: &'a Parts,
}

impl<'a> ConnectRequest<'a> {
    /// # Errors
    /// If the namespace's name is invalid.
    pub fn read(ns: &str, auth: Option<&'a RawValue>, first_request: &'a Parts) -> Result<Self, ConnectRefusal> {
        let ns = Namespace::new(ns)
            .ok_or_else(|| ConnectRefusal::Unauthorized(invalid_name_message("a namespace's name", ns)))?;
        Ok(Self { ns, auth: auth.and_then(|auth| RawJsonObject::read(auth.get())), first_request })
    }

    fn auth_field(&self, name: &str) -> Option<&'a str> {
        self.auth.as_ref()?.get_non_null(name)
    }

    fn auth_string(&self, name: &str) -> Option<String> {
        self.auth_field(name).and_then(|json| serde_json::from_str(json).ok())
    }

    /// The identity that the client claims, trusted without proof. `None` makes it a guest. If it seems to have put its
    /// name in the wrong field, a hint is logged, unless an admission check may still set the user.
    pub fn claimed_identity(
        &self,
        authenticator: &Authenticator,
        has_admission_checks: bool,
    ) -> Result<Option<Identity>, ConnectRefusal> {
        let user = self.auth_field("user").map(parse_claimed_user).transpose()?;
        if user.is_none()
            && !has_admission_checks
            && let Some(name) = IGNORED_AUTH_USER_FIELDS.into_iter().find(|name| self.auth_field(name).is_some())
            && IGNORED_USER_LOG_THROTTLE.is_due(name)
        {
            tracing::info!(
                "a client is a guest because its auth has `{name}` and no `user`. Repeats are not logged for an hour"
            );
        }
        let info = self.auth.as_ref().and_then(|auth| auth::extract_user_info(auth, authenticator.info.as_deref()));
        Ok(user.map(|user| Identity { info, ..authenticator.tokenless_identity(user) }))
    }

    /// The identity in the client's token, verified at `time`. The token comes from `auth`, or else from a header.
    pub async fn token_identity(
        &self,
        tokens: &TokenVerifier,
        time: Duration,
    ) -> Result<(Option<Identity>, InfoSource), Denial> {
        // An empty token counts as none, because pages often send one while no user is logged in. A value that is not a
        // string counts as an invalid token.
        let token_json = self.auth_field("token").filter(|json| *json != EMPTY_JSON_STRING);
        let auth_token = token_json.map(|json| self.auth_string("token").unwrap_or_else(|| json.to_owned()));
        let token = auth_token.as_deref().or_else(|| tokens.bearer(&self.first_request.headers));
        let refusal = match tokens.admit(token, time).await {
            Ok(identity) => {
                let source =
                    token.zip(identity.as_ref()).map(|(token, identity)| InfoSource::of_token(token, identity, time));
                return Ok((identity, source.unwrap_or(InfoSource::Current)));
            }
            Err(refusal) => refusal,
        };

        // If only the claims were refused, the signature is valid, so the denial can name the user.
        let has_refused_claims = refusal.cause().class() == CauseClass::SignedToken;
        let signed = match token {
            // Boxed, because otherwise every task would reserve memory for this future.
            Some(token) if has_refused_claims => Box::pin(tokens.signed_token(token)).await,
            _ => None,
        };
        let Some(SignedToken { user, kind: issuer_and_audience }) = signed else { return Err(token_denial(refusal)) };
        let is_specific_to_this_token = refusal.cause() == ClientCause::Claim;
        let token_kind = (!is_specific_to_this_token).then(|| Fingerprint::of(&[&issuer_and_audience]));
        let client = RefusedClient { signed_user: Some(user), token_kind, ..Default::default() };
        Err(Denial { client: Box::new(client), ..token_denial(refusal) })
    }

    /// Builds the request to the application's backend about this client.
    ///
    /// # Errors
    /// If `auth` is nested too deep to be forwarded.
    pub fn hook_request(&self, address: IpAddr) -> Result<AuthHookRequest<'_>, ConnectRefusal> {
        let members =
            self.auth.iter().flat_map(RawJsonObject::members).filter(|(name, _)| !SESSION_AUTH_FIELDS.contains(name));
        let auth = members.map(|(name, json)| format!("\"{name}\":{json}")).collect::<Vec<_>>().join(",");
        if json::is_nested_too_deep(&auth) {
            return Err(ConnectRefusal::Unauthorized(format!("auth: {}", json::JSON_TOO_DEEP_MESSAGE)));
        }
        Ok(AuthHookRequest {
            namespace: self.ns.as_str(),
            auth: json::portable_json(&format!("{{{auth}}}")),
            address,
            headers: &self.first_request.headers,
        })
    }

    pub fn pid(&self) -> Option<String> {
        self.auth_string("pid").filter(|pid| self.can_recover() && pid.len() == PID_CHARS)
    }

    fn can_recover(&self) -> bool {
        client_supports_recovery(self.auth_field("csr"), &self.first_request.uri)
    }

    /// A client without an identity is a guest.
    ///
    /// # Errors
    /// If the client has no right to be in this namespace.
    pub fn into_client(
        self,
        authenticator: &Authenticator,
        identity: Option<Identity>,
    ) -> Result<IdentifiedClient, Denial> {
        let guest = identity.is_none();
        let Identity { user, expires, rights, key, info } = match identity {
            Some(identity) => identity,
            None => {
                let guest_name = format!("guest-{}", random_text::<GUEST_NAME_CHARS>());
                authenticator.tokenless_identity(parse_user(&guest_name)?)
            }
        };
        if !rights.namespaces.matches(self.ns.as_str()) {
            // Only a token or the backend sets an expiry, so it shows that the user's name was verified.
            let signed_user = expires.is_some().then_some(user);
            return Err(token_denial(TokenRefusal::Namespace).with_signed_user(signed_user));
        }
        // A client that has not received anything yet omits the offset. A non-string cannot come from this server, so
        // it becomes an empty offset, which no cluster recognizes.
        let offset = self.auth_field("offset").is_some().then(|| self.auth_string("offset").unwrap_or_default());
        let pid = self.pid();
        let recovery = self.can_recover();
        Ok(IdentifiedClient {
            ns: self.ns,
            user,
            guest,
            rights,
            expires,
            signing_key: key,
            info,
            info_source: InfoSource::Current,
            session_note: None,
            pid,
            offset,
            recovery,
            arrived_at: Instant::now(),
        })
    }
}

fn token_denial(why: TokenRefusal) -> Denial {
    let refusal = if why.is_transient() { ConnectRefusal::Cut } else { ConnectRefusal::Unauthorized(why.to_string()) };
    Denial::new(why.cause(), refusal)
}

fn parse_claimed_user(user_json: &str) -> Result<User, ConnectRefusal> {
    let name = json::name_from_json(user_json)
        .map_err(|json_type| ConnectRefusal::Unauthorized(format!("auth.user is {json_type} instead of text")))?;
    parse_user(&name)
}

pub fn parse_user(name: &str) -> Result<User, ConnectRefusal> {
    User::new(name).ok_or_else(|| ConnectRefusal::Unauthorized(invalid_name_message("a user's name", name)))
}

/// True if a client should be sent a `pid` in its CONNECT reply and an offset with each stored event. It is always both
/// or neither, as decided by `csr` (connection state recovery) in its `auth`.
///
/// Without `csr`, a client whose first request has `transport` before `EIO` is sent neither. That identifies
/// python-socketio, which cannot recover and would pass the offset to handlers that take only one argument.
fn client_supports_recovery(csr: Option<&str>, first_request: &Uri) -> bool {
    match csr {
        // The Java client's `auth` can hold only strings.
        Some("true" | r#""true""#) => true,
        Some("false" | r#""false""#) => false,
        _ => !request::is_transport_param_first(first_request),
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::{
        auth::AuthMode,
        config::{Auth, Config, Jwt},
    };

    /// Each stock client, the query of its first request (from its source code), and whether it is sent offsets.
    const STOCK_CLIENT_REQUESTS: [(&str, &str, bool); 11] = [
        ("socket.io-client 4.8.4", "EIO=4&transport=polling&t=q5v2m1x8", true),
        ("socket.io-client 4.8.4, WebSocket", "EIO=4&transport=websocket", true),
        ("socket.io-client 4.8.4 with a query", "room=transport&EIO=4&transport=websocket", true),
        ("socket_io_client 3.1 (Dart, Flutter)", "EIO=4&transport=websocket", true),
        ("engine.io-client-java 2.1", "t=PqYzVdC&EIO=4&transport=polling", true),
        ("rust_socketio 0.6", "EIO=4&transport=polling", true),
        ("karagenc/socket.io-go 0.1", "EIO=4&transport=polling", true),
        ("SocketIOClient 4.0 (C#)", "EIO=4&transport=polling", true),
        ("python-socketio 5", "transport=polling&EIO=4&t=1753000000.123456", false),
        ("python-socketio 5 with a query", "token=EIO&transport=websocket&EIO=4&t=1753000000.123456", false),
        ("socket.io-client-swift 16.1", "transport=polling&b64=1&EIO=4", false),
    ];

    enum Guests {
        Allowed,
        Refused,
    }

    /// Connects to a server that uses tokens, and returns true if the client is admitted as a guest.
    async fn connects_as_guest(guests: Guests, auth: &str) -> Result<bool, ConnectRefusal> {
        let jwt = Jwt { guests: matches!(guests, Guests::Allowed), ..Config::default().jwt };
        let config = Config { auth: Some(Auth::Jwt), jwt, origins: Vec::new(), ..Config::default() };
        let authenticator = Authenticator::open(&config).unwrap();
        let auth = RawValue::from_string(auth.to_owned()).unwrap();
        let (request, ()) = Request::get("/socket.io/?EIO=4&transport=polling").body(()).unwrap().into_parts();
        let connect = ConnectRequest::read("/", Some(&auth), &request)?;
        let AuthMode::Tokens(tokens) = &authenticator.mode else { panic!("the mode requires tokens") };
        #[expect(clippy::disallowed_methods, reason = "the test has no cluster")]
        let (identity, _) = connect.token_identity(tokens, auth::now()).await.map_err(|denial| denial.refusal)?;
        let client = connect.into_client(&authenticator, identity).map_err(|denial| denial.refusal)?;
        Ok(client.guest && client.user.as_str().starts_with("guest-"))
    }

    #[tokio::test]
    async fn client_without_a_token_is_a_guest_if_guests_are_allowed() {
        for tokenless in ["{}", r#"{"token":null}"#, r#"{"token":""}"#, r#"{"user":"ada"}"#] {
            assert!(matches!(connects_as_guest(Guests::Allowed, tokenless).await, Ok(true)), "{tokenless}");
            let refused = connects_as_guest(Guests::Refused, tokenless).await;
            assert!(matches!(refused, Err(ConnectRefusal::Unauthorized(why)) if why == "no token"), "{tokenless}");
        }
    }

    #[tokio::test]
    async fn client_that_sends_an_error_instead_of_a_token_is_cut_so_that_it_retries() {
        let refused = connects_as_guest(Guests::Allowed, r#"{"token":{"error":"login"}}"#).await;
        assert!(matches!(refused, Err(ConnectRefusal::Cut)));
    }

    #[tokio::test]
    async fn malformed_token_is_refused_even_if_guests_are_allowed() {
        for malformed in [r#"{"token":"ada"}"#, r#"{"token":7}"#] {
            let refused = connects_as_guest(Guests::Allowed, malformed).await;
            assert!(
                matches!(refused, Err(ConnectRefusal::Unauthorized(why)) if why == "malformed token"),
                "{malformed}"
            );
        }
    }

    #[test]
    fn client_that_cannot_recover_gets_no_offsets() {
        for (client, query, expected) in STOCK_CLIENT_REQUESTS {
            let uri: Uri = format!("/socket.io/?{query}").parse().unwrap();
            assert_eq!(client_supports_recovery(None, &uri), expected, "{client}");
            assert_eq!(client_supports_recovery(Some("null"), &uri), expected, "{client}");
            for (csr, expected) in [("true", true), ("false", false), (r#""true""#, true), (r#""false""#, false)] {
                assert_eq!(client_supports_recovery(Some(csr), &uri), expected, "{client} with {csr}");
            }
        }
    }
}
