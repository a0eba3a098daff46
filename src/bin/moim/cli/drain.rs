//! `moim drain` and `moim undrain`: take a node out of service without stopping it, and put it back.

use clap::Args;

use super::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs, ClusterStatus},
    node_membership::parse_node_name,
    print_wrapped,
};

#[derive(Args)]
#[command(after_help = "Example:\n  moim drain node2 --admin 127.0.0.1:3101")]
pub struct DrainCommand {
    /// The node's name
    #[arg(value_parser = parse_node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

#[derive(Args)]
#[command(after_help = "Example:\n  moim undrain node2 --admin 127.0.0.1:3101")]
pub struct UndrainCommand {
    /// The node's name
    #[arg(value_parser = parse_node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl DrainCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client_for_change().await?;
        check_node_exists(&admin.cluster_status().await?, &self.node)?;
        request_drain(&admin, &self.node).await?;
        print_wrapped(&format!(
            "{0} is draining: its clients move to the others. \"moim undrain {0}\" takes it back.\n",
            self.node
        ));
        Ok(())
    }
}

impl UndrainCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client_for_change().await?;
        check_node_exists(&admin.cluster_status().await?, &self.node)?;
        // Only the node itself can accept clients again. Any other node forwards the request to it.
        admin.post(&format!("/v1/nodes/{}/undrain", self.node)).await?;
        print_wrapped(&format!("{} is in service again.\n", self.node));
        Ok(())
    }
}

/// Requests a drain of `node`. The cluster refuses if another node is draining or the quorum would be lost.
pub async fn request_drain(admin: &AdminClient, node: &str) -> Result<(), CliError> {
    admin.post(&format!("/v1/nodes/{node}/drain")).await
}

fn check_node_exists(cluster: &ClusterStatus, name: &str) -> Result<(), CliError> {
    if cluster.nodes.iter().any(|node| node.name == name) {
        return Ok(());
    }
    let names: Vec<&str> = cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    Err(CliError::Usage(format!("there is no node \"{name}\"; there are {}", names.join(", "))))
}
