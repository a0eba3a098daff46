//! Starts a cluster whose nodes reach each other through links that a test can cut or delay.

use tokio::net::TcpListener;

use crate::{
    fault_proxy::Links,
    harness::{InProcessCluster, ports},
};

pub async fn cluster_with_fault_links(size: usize) -> (InProcessCluster, Links) {
    let links = Links::new(size).await;
    let mut listeners = Vec::new();
    for i in 0..size {
        let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
        links.set_target(i, &listener.local_addr().unwrap().to_string());
        listeners.push(listener);
    }
    let cluster = InProcessCluster::with_listeners(listeners, links.addrs.clone(), size).await;
    (0..size).for_each(|i| links.set_node_id(i, cluster.store(i).node()));
    (cluster, links)
}
