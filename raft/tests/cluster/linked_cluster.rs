//! A cluster whose nodes reach each other through links that can be cut and delayed.

use tokio::net::TcpListener;

use crate::{
    fault_proxy::Links,
    harness::{StoreCluster, ports},
};

pub async fn linked_cluster(size: usize) -> (StoreCluster, Links) {
    let (links, mut listeners) = (Links::new(size).await, Vec::new());
    for i in 0..size {
        let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
        links.set_target(i, &listener.local_addr().unwrap().to_string());
        listeners.push(listener);
    }
    let cluster = StoreCluster::with_listeners(listeners, links.addrs.clone(), size).await;
    (0..size).for_each(|i| links.set_node_id(i, cluster.store(i).node()));
    (cluster, links)
}
