//! Tests how handshake permits are shared and released, and when clients are shed.

use std::{net::Ipv4Addr, pin::pin};

use futures_util::{FutureExt, future::join_all};
use tokio::task::JoinSet;

use super::{limit::Limit, *};

const USER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 8));
const STRANGER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 9));
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

fn admission_control() -> Arc<AdmissionControl> {
    Arc::new(AdmissionControl::new(IntCounter::new("shed", "shed").unwrap()))
}

/// Takes every permit that is available without waiting.
fn take_all_permits(admission: &AdmissionControl) -> Vec<HandshakePermit> {
    std::iter::from_fn(|| admission.admit_polling(STRANGER).now_or_never()?.ok()).collect()
}

#[tokio::test]
async fn crowd_of_websockets_lets_other_tasks_run() {
    const CROWD: usize = 1000;
    let admission = admission_control();
    let waiting = TaskTracker::new();
    let mut handshakes = JoinSet::new();
    for _ in 0..CROWD {
        let admission = admission.clone();
        handshakes.spawn(waiting.track_future(async move { admission.admit_websocket(USER).await }));
    }
    // The test's runtime has one thread and runs tasks in order, so this task runs once each handshake was polled.
    // Without admission control, all would have finished by then. The threshold below only needs to be far from zero.
    let still_waiting = tokio::spawn(async move { waiting.len() }).await.unwrap();
    assert!(still_waiting > CROWD * 3 / 4, "only {still_waiting} are still waiting");
    assert!(handshakes.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn idle_handshakes_lose_their_permits_to_another_address() {
    // More than the permits that expire within `QUEUE_TIMEOUT`, so without fair sharing the user would be shed.
    const QUEUED_STRANGERS: usize = 25;
    let admission = admission_control();
    let idle = take_all_permits(&admission);
    assert_eq!(idle.len(), Limit::initial(1).permits as usize);
    let mut queued = pin!(join_all((0..QUEUED_STRANGERS).map(|_| admission.admit_polling(STRANGER))));
    assert!(queued.as_mut().now_or_never().is_none(), "the strangers now wait in the queue");

    assert!(admission.admit_websocket(USER).await.is_ok(), "WebSockets have separate permits");
    assert!(admission.admit_polling(USER).await.is_ok(), "the user overtakes the strangers");
    assert_eq!(admission.warning(), None, "nobody was shed");
    let average = *admission.polling_permits.handshake_time.lock();
    assert!(average >= PERMIT_TTL / AVERAGED_HANDSHAKES, "an expired permit counts towards the average");
}

#[tokio::test]
async fn handshake_ends_when_its_permit_is_dropped() {
    let (connected_tx, connected_rx) = watch::channel(false);
    let permit = HandshakePermit { connected_tx };
    let mut handshake = pin!(wait_for_handshake(connected_rx));
    assert!(handshake.as_mut().now_or_never().is_none());
    drop(permit);
    timeout(HANG_TIMEOUT, handshake).await.unwrap();
}

#[tokio::test]
async fn handshake_of_a_client_that_keeps_polling_ends_soon_after_its_connect() {
    let (connected_tx, connected_rx) = watch::channel(false);
    let permit = HandshakePermit { connected_tx };
    let mut handshake = pin!(wait_for_handshake(connected_rx));
    assert!(handshake.as_mut().now_or_never().is_none());
    permit.set_connected();
    timeout(HANG_TIMEOUT, handshake).await.unwrap();
}

#[tokio::test]
async fn clients_of_both_transports_are_shed_without_a_permit() {
    let admission = admission_control();
    admission.polling_permits.permits.resize(0);
    admission.websocket_permits.resize(0);
    let (polling, websocket) = tokio::join!(admission.admit_polling(USER), admission.admit_websocket(USER));
    assert!(polling.is_err() && websocket.is_err());
    assert_eq!(admission.shed_count.get(), 2);
    assert!(admission.warning().is_some());
}
