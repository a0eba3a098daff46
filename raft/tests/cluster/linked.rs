//! A cluster whose nodes reach each other through links that can be cut and delayed.

use tokio::net::TcpListener;

use crate::{
    cluster::{Cluster, ports},
    proxy::Links,
};

pub async fn behind_links(size: usize) -> (Cluster, Links) {
    let (links, mut listeners) = (Links::new(size).await, Vec::new());
    for i in 0..size {
        let listener = TcpListener::bind(ports::address()).await.unwrap();
        links.listens(i, &listener.local_addr().unwrap().to_string());
        listeners.push(listener);
    }
    let cluster = Cluster::with(listeners, links.addrs.clone(), size).await;
    (0..size).for_each(|i| links.is_called(i, cluster.store(i).node()));
    (cluster, links)
}
