//! Decides how long a temporary refusal is held before the client's connection is closed.
//!
//! A Socket.IO client resets its backoff at Engine.IO's OPEN packet, which precedes most refusals. With a short
//! `reconnectionDelay` it would retry twenty times a second, so the node backs off on its behalf:
//!
//! | refusal of one client | held for about |
//! | --- | --- |
//! | the first | no time |
//! | the second | 2 s |
//! | each later one | 2.5 s, or 5 s while the node is not ready |
//!
//! These holds allow no more attempts than Socket.IO's default delays do. While another node may serve the client, it
//! is not held for the first 15 s, because its next attempt may reach that node.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    time::Duration,
};

use tokio::time::Instant;

use super::credentials::StableCredentials;
use crate::{json::RawJsonObject, limits::address_quota::ip_to_quota_network};

const SECOND_HOLD: Duration = Duration::from_secs(2);
/// The hold at a ready node. With jitter and a default client's delay, a client is back within 5 s of the cause's end.
const HOLD_MAX: Duration = Duration::from_millis(2500);
/// The hold at an unready node. It equals Socket.IO's default `reconnectionDelayMax`.
const UNREADY_HOLD_MAX: Duration = Duration::from_secs(5);
/// The width of the range around each hold.
const JITTER: Duration = Duration::from_secs(1);
/// The time that a client gets to reach another node. After that, it is unlikely to reach one.
const OTHER_NODE_GRACE: Duration = Duration::from_secs(15);
/// The pause that ends a series. It is long enough for a client to be held by each other node of a cluster.
const SERIES_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const SERIES_MAX: usize = 100_000;

/// A client whose `auth` changes with each attempt looks like many clients. An address therefore counts as one client
/// once it has had this many first refusals, and they have continued for longer than a burst. A node that is not ready
/// does not apply this rule: it may be cut off, and would delay a balancer's clients on their way to the other nodes.
const FIRST_REFUSALS_PER_ADDRESS: u32 = 8;
const BURST_DURATION: Duration = Duration::from_millis(500);

/// Recognises a client from one attempt to the next.
#[derive(Clone, Copy)]
pub struct ClientKey {
    client: u64,
    /// `None` if the client names a session, which identifies it whatever else it sends.
    address: Option<u64>,
}

impl ClientKey {
    /// `auth` is the JSON in the client's CONNECT to `ns`.
    pub fn new(address: IpAddr, ns: &str, auth: &str, credentials: &StableCredentials<'_>) -> Self {
        if let Some(pid) = RawJsonObject::read(auth).and_then(|auth| auth.get_non_null("pid")) {
            return Self { client: hash(pid), address: None };
        }
        let network = ip_to_quota_network(address);
        Self {
            client: hash((network, ns, credentials)),
            // The header tells the clients of a balancer apart, even if it is not among the trusted proxies.
            address: Some(hash((network, credentials.forwarded_for))),
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Clone, Copy)]
pub struct TemporaryRefusal {
    pub client: ClientKey,
    pub other_node_may_serve: bool,
    /// True if the cause is that the node is not ready. It then notices when the cause is gone, and ends the hold.
    pub is_node_unready: bool,
}

/// The recent refusals of one client or address.
#[derive(Clone, Copy)]
struct Series {
    refusals: u32,
    began: Instant,
    latest: Instant,
}

#[derive(Default)]
pub(super) struct RefusalBackoff {
    series: BTreeMap<u64, Series>,
}

impl RefusalBackoff {
    /// Records a refusal, and returns how long to hold it, if at all. `random` is between 0 and 1.
    pub fn next_hold(&mut self, refusal: TemporaryRefusal, now: Instant, random: f64) -> Option<Duration> {
        let mut series = self.record(refusal.client.client, now);
        if series.refusals == 1
            && !refusal.is_node_unready
            && let Some(address) = refusal.client.address
        {
            let shared = self.record(address, now);
            if shared.refusals > FIRST_REFUSALS_PER_ADDRESS && now - shared.began > BURST_DURATION {
                series = shared;
            }
        }
        if refusal.other_node_may_serve && now - series.began < OTHER_NODE_GRACE {
            return None;
        }
        let hold = match series.refusals {
            1 => return None,
            2 => SECOND_HOLD,
            _ if refusal.is_node_unready => UNREADY_HOLD_MAX,
            _ => HOLD_MAX,
        };
        Some(hold - JITTER / 2 + JITTER.mul_f64(random))
    }

    pub fn forget_idle_series(&mut self, now: Instant) {
        self.series.retain(|_, series| now - series.latest < SERIES_IDLE_TIMEOUT);
    }

    fn record(&mut self, key: u64, now: Instant) -> Series {
        if self.series.len() >= SERIES_MAX {
            // The keys are hashes, so this evicts an arbitrary series.
            self.series.pop_first();
        }
        let series = self.series.entry(key).or_insert(Series { refusals: 0, began: now, latest: now });
        series.refusals = series.refusals.saturating_add(1);
        series.latest = now;
        *series
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    const RECONNECTION_DELAY: Duration = Duration::from_millis(50);

    fn refusal_of(auth: &str) -> TemporaryRefusal {
        let client =
            ClientKey::new([203, 0, 113, 7].into(), "/", auth, &StableCredentials::new(auth, &HeaderMap::new()));
        TemporaryRefusal { client, other_node_may_serve: false, is_node_unready: false }
    }

    /// Counts the attempts that a client makes in this time. `refusal` gets the number of earlier attempts.
    fn attempts_within(seconds: u64, refusal: impl Fn(usize) -> TemporaryRefusal) -> usize {
        let mut backoff = RefusalBackoff::default();
        let mut now = Instant::now();
        let end = now + Duration::from_secs(seconds);
        let mut attempts = 0;
        while now < end {
            backoff.forget_idle_series(now);
            now += backoff.next_hold(refusal(attempts), now, 0.5).unwrap_or_default() + RECONNECTION_DELAY;
            attempts += 1;
        }
        attempts
    }

    #[test]
    fn eager_client_makes_no_more_attempts_than_a_default_one() {
        let ada = refusal_of(r#"{"user":"ada"}"#);
        // After an OPEN packet, a default client retries once a second.
        assert_eq!(attempts_within(15, |_| ada), 8);
        // After status 503, it retries at 1, 3, 7, 12, 17 s and so on.
        let unready = TemporaryRefusal { is_node_unready: true, ..ada };
        assert_eq!(attempts_within(15, |_| unready), 5);
        assert_eq!(attempts_within(60, |_| unready), 14);
    }

    #[test]
    fn client_is_slowed_down_although_its_auth_changes() {
        assert_eq!(attempts_within(60, |nth| refusal_of(&format!(r#"{{"ticket":{nth}}}"#))), 35);
        assert_eq!(attempts_within(60, |nth| refusal_of(&format!(r#"{{"ticket":{nth},"pid":"a"}}"#))), 25);
    }

    #[test]
    fn first_refusals_of_a_crowd_at_one_address_are_not_held() {
        let mut backoff = RefusalBackoff::default();
        let began = Instant::now();
        for nth in 0..1000 {
            assert_eq!(backoff.next_hold(refusal_of(&format!(r#"{{"user":{nth}}}"#)), began, 0.5), None);
        }
        for nth in 0..1000 {
            let now = began + RECONNECTION_DELAY * nth;
            assert_eq!(backoff.next_hold(refusal_of(&format!(r#"{{"pid":"{nth}"}}"#)), now, 0.5), None);
        }
    }

    #[test]
    fn unready_node_holds_no_first_refusal() {
        let mut backoff = RefusalBackoff::default();
        let began = Instant::now();
        for nth in 0..1000 {
            let refusal = TemporaryRefusal { is_node_unready: true, ..refusal_of(&format!(r#"{{"user":{nth}}}"#)) };
            assert_eq!(backoff.next_hold(refusal, began + RECONNECTION_DELAY * nth, 0.5), None);
        }
    }

    #[test]
    fn client_that_another_node_may_serve_is_held_only_after_the_grace_period() {
        let refusal = TemporaryRefusal { other_node_may_serve: true, ..refusal_of("{}") };
        assert_eq!(attempts_within(15, |_| refusal), 300);
        assert_eq!(attempts_within(30, |_| refusal), 306);
    }

    #[test]
    fn holds_are_jittered_and_start_over_after_a_pause() {
        let mut backoff = RefusalBackoff::default();
        let now = Instant::now();
        let holds = [0.0, 0.0, 0.0, 1.0].map(|random| backoff.next_hold(refusal_of("{}"), now, random));
        assert_eq!(holds.map(|hold| hold.map(|hold| hold.as_millis())), [None, Some(1500), Some(2000), Some(3000)]);

        let later = now + SERIES_IDLE_TIMEOUT;
        backoff.forget_idle_series(later);
        assert_eq!(backoff.next_hold(refusal_of("{}"), later, 0.0), None);
    }

    #[test]
    fn table_is_bounded() {
        let mut backoff = RefusalBackoff::default();
        let now = Instant::now();
        for key in 0..2 * SERIES_MAX as u64 {
            backoff.record(key, now);
        }
        assert_eq!(backoff.series.len(), SERIES_MAX);
    }
}
