//! `moim drain` and `moim undrain`: take a node out of service without stopping it, and put it back.

use clap::Args;

use super::{
    Failure,
    admin::{Admin, AdminArgs, ClusterStatus},
    node::node_name,
    tell,
};

#[derive(Args)]
#[command(after_help = "Example:\n  moim drain node2 --admin 127.0.0.1:3101")]
pub struct DrainCommand {
    /// The node's name
    #[arg(value_parser = node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Args)]
#[command(after_help = "Example:\n  moim undrain node2 --admin 127.0.0.1:3101")]
pub struct Undrain {
    /// The node's name
    #[arg(value_parser = node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminArgs,
}

impl DrainCommand {
    pub async fn run(self) -> Result<(), Failure> {
        let admin = self.admin.open_to_change()?;
        must_exist(&admin.cluster().await?, &self.node)?;
        drain(&admin, &self.node).await?;
        tell(&format!(
            "{0} is draining: its clients move to the others. \"moim undrain {0}\" takes it back.\n",
            self.node
        ));
        Ok(())
    }
}

impl Undrain {
    pub async fn run(self) -> Result<(), Failure> {
        let admin = self.admin.open_to_change()?;
        must_exist(&admin.cluster().await?, &self.node)?;
        // Only the node itself can accept clients again. Any other node forwards the request to it.
        admin.act(&format!("/v1/nodes/{}/undrain", self.node)).await?;
        tell(&format!("{} is in service again.\n", self.node));
        Ok(())
    }
}

/// Requests a drain of `node`. The cluster refuses if another node is draining or the quorum would be lost.
pub async fn drain(admin: &Admin, node: &str) -> Result<(), Failure> {
    admin.act(&format!("/v1/nodes/{node}/drain")).await
}

fn must_exist(cluster: &ClusterStatus, name: &str) -> Result<(), Failure> {
    if cluster.nodes.iter().any(|node| node.name == name) {
        return Ok(());
    }
    let names: Vec<&str> = cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    Err(Failure::Usage(format!("there is no node \"{name}\"; there are {}", names.join(", "))))
}
