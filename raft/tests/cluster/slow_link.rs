//! Tests a follower behind a low-bandwidth link.

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::LinkMode;
use crate::harness::{publish_command, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_although_its_backlog_takes_longer_than_the_timeout_of_an_append() {
    let (mut c, links) = cluster_with_fault_links(3).await;
    let leader = c.restart_with_endless_lease().await;
    let [slow, other] = [1, 2].map(|nth| (leader + nth) % 3);
    let session = c.node(leader).open_lobby_session("a").await;
    c.assert_converged().await;

    // Build a backlog of 1.2 MB. At 400 kB/s that takes 3 s, whereas an append times out after 2 s.
    links.set(leader, slow, LinkMode::Reset);
    for _ in 0..20 {
        c.node(leader).execute_with_retry(publish_command(&session, "x".repeat(60_000))).await;
    }
    links.set_bandwidth(leader, slow, Some(400_000));
    links.heal();

    // Cut off the other follower, so that the next commit needs the slow one's ack.
    links.set_all_of(other, LinkMode::Reset);
    // This may need retries, because it can time out before the follower has caught up.
    c.node(leader).execute_with_retry(publish_command(&session, "last")).await;
    wait_until(|| c.node(slow).lobby_texts().last().is_some_and(|text| text == "last")).await;
}
