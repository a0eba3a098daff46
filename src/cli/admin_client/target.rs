//! Chooses which cluster a command talks to when no flag or environment variable specifies one.
//!
//! If the local node is down, a command must never fall back to another cluster, or a backup would save the wrong chat.
//! The choice therefore depends on what is installed, and `moim dev` is used only if no other node could be meant.

use std::{net::SocketAddr, path::Path};

use rustix::fs::{Access, access};

use super::{
    address::default_admin_address,
    local_node::{Listener, LocalNode, is_listening},
};
use crate::cli::{
    CliError,
    dev::{RunningDevCluster, running_dev_clusters},
    print_error,
    settings::setting_flags::INSTALLED_SETTINGS_FILE,
};

/// systemd creates this directory when the installed node first starts.
const INSTALLED_STATE_DIRECTORY: &str = "/var/lib/moim";

/// The cluster that a command uses, and how it was chosen.
pub enum Target {
    Flag(Vec<String>),
    Environment(Vec<String>),
    /// The node that a settings file describes, and where it appears to be listening.
    LocalNode(Box<LocalNode>, Listener),
    /// An unknown node at the default address.
    DefaultAddress,
    Dev(RunningDevCluster),
}

/// The properties of a command that affect which cluster it uses.
#[derive(Clone, Copy)]
pub struct Caller {
    /// True if the operator passed a token. That rules out `moim dev`, which has no tokens.
    pub has_token: bool,
    pub changes_cluster: bool,
}

/// What probing this machine revealed.
struct Machine {
    settings: InstalledSettings,
    is_default_address_in_use: bool,
    has_state_directory: bool,
    /// The first admin address of each running `moim dev`.
    dev_addresses: Vec<String>,
}

enum InstalledSettings {
    Missing,
    Unusable { why: String, is_readable: bool },
    Usable { address: SocketAddr, is_listening: bool },
}

#[derive(Debug, PartialEq)]
enum Choice {
    /// The node described by the installed settings file.
    InstalledNode,
    DefaultAddress {
        warning: Option<String>,
    },
    /// The only running `moim dev`.
    Dev,
}

/// Returns the node described by a settings file that the operator specified.
pub async fn read_target(settings_file: &Path) -> Result<Target, CliError> {
    let node = LocalNode::read(settings_file)?;
    let listener = node.find_listener().await;
    Ok(Target::LocalNode(node.into(), listener))
}

/// Finds the local node, falling back to a running `moim dev`.
///
/// # Errors
/// `Usage` if the choice is ambiguous, or the installed settings are unusable.
pub async fn find_target(caller: Caller) -> Result<Target, CliError> {
    let is_default_address_in_use = is_listening(default_admin_address()).await;
    let (settings, node) = probe_installed_node(is_default_address_in_use).await;
    let mut dev_clusters = running_dev_clusters();
    let machine = Machine {
        settings,
        is_default_address_in_use,
        has_state_directory: Path::new(INSTALLED_STATE_DIRECTORY).exists(),
        dev_addresses: dev_clusters.iter().map(|dev| dev.first_address().to_owned()).collect(),
    };
    Ok(match machine.choose(caller).map_err(CliError::Usage)? {
        Choice::InstalledNode => {
            let node = node.expect("only usable settings lead to the installed node");
            Target::LocalNode(node.into(), machine.listener())
        }
        Choice::Dev => Target::Dev(dev_clusters.pop().expect("exactly one `moim dev` is running")),
        Choice::DefaultAddress { warning } => {
            if let Some(warning) = warning {
                print_error(&format!("warning: {warning}"));
            }
            Target::DefaultAddress
        }
    })
}

async fn probe_installed_node(is_default_address_in_use: bool) -> (InstalledSettings, Option<LocalNode>) {
    let file = Path::new(INSTALLED_SETTINGS_FILE);
    if matches!(file.try_exists(), Ok(false)) {
        return (InstalledSettings::Missing, None);
    }
    match LocalNode::read(file) {
        Ok(node) => {
            let address = node.address();
            let is_listening = if address == default_admin_address() {
                is_default_address_in_use
            } else {
                is_listening(address).await
            };
            (InstalledSettings::Usable { address, is_listening }, Some(node))
        }
        Err(unusable) => {
            let is_readable = access(file, Access::READ_OK).is_ok();
            (InstalledSettings::Unusable { why: unusable.to_string(), is_readable }, None)
        }
    }
}

impl Machine {
    /// Chooses the cluster, or explains why the operator must specify one.
    fn choose(&self, caller: Caller) -> Result<Choice, String> {
        let node_choice = self.choose_without_dev(caller)?;
        let rules_out_dev = self.is_node_expected() || self.is_default_address_in_use || caller.has_token;
        if rules_out_dev {
            return Ok(node_choice);
        }
        match &self.dev_addresses[..] {
            [] => Ok(node_choice),
            [_] => Ok(Choice::Dev),
            several => {
                Err(format!("more than one \"moim dev\" is running; choose --admin {}", several.join(" or --admin ")))
            }
        }
    }

    fn choose_without_dev(&self, caller: Caller) -> Result<Choice, String> {
        let default = default_admin_address();
        match &self.settings {
            InstalledSettings::Missing => Ok(Choice::DefaultAddress { warning: None }),
            InstalledSettings::Unusable { why, is_readable } => {
                if !self.is_default_address_in_use {
                    Err(why.clone())
                } else if !is_readable {
                    // Not every user may read the file, and a node at the default address can be reached without it.
                    Ok(Choice::DefaultAddress { warning: None })
                } else if caller.changes_cluster {
                    Err(why.clone())
                } else {
                    // A health check must not fail because somebody is editing the file.
                    Ok(Choice::DefaultAddress { warning: Some(why.clone()) })
                }
            }
            // One node on all interfaces responds at both addresses, so only different ports prove that there are two.
            InstalledSettings::Usable { address, is_listening: true }
                if self.is_default_address_in_use && address.port() != default.port() =>
            {
                Err(format!(
                    "two nodes are running on this machine; choose --config {INSTALLED_SETTINGS_FILE} or --admin \
                     {default}"
                ))
            }
            InstalledSettings::Usable { .. } => Ok(Choice::InstalledNode),
        }
    }

    /// True if the installation suggests that a node is meant to run here, even if it is down now.
    fn is_node_expected(&self) -> bool {
        match &self.settings {
            InstalledSettings::Missing => false,
            InstalledSettings::Unusable { .. } => true,
            InstalledSettings::Usable { address, .. } => {
                self.has_state_directory || *address != default_admin_address()
            }
        }
    }

    fn listener(&self) -> Listener {
        match self.settings {
            InstalledSettings::Usable { is_listening: true, .. } => Listener::Configured,
            _ if self.is_default_address_in_use => Listener::Default,
            _ => Listener::Absent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Caller = Caller { has_token: false, changes_cluster: false };
    const CHANGE: Caller = Caller { changes_cluster: true, ..READ };
    const DEFAULT_ADDRESS: Result<Choice, String> = Ok(Choice::DefaultAddress { warning: None });

    /// A machine that runs one `moim dev` and has never run a node. The default admin address is `127.0.0.1:3100`.
    fn with_dev(settings: InstalledSettings) -> Machine {
        let dev_addresses = vec!["127.0.0.1:3101".to_owned()];
        Machine { settings, is_default_address_in_use: false, has_state_directory: false, dev_addresses }
    }

    fn with_default_in_use(settings: InstalledSettings) -> Machine {
        Machine { is_default_address_in_use: true, ..with_dev(settings) }
    }

    fn node_up(address: &str) -> InstalledSettings {
        InstalledSettings::Usable { address: address.parse().unwrap(), is_listening: true }
    }

    fn node_down(address: &str) -> InstalledSettings {
        InstalledSettings::Usable { address: address.parse().unwrap(), is_listening: false }
    }

    #[test]
    fn dev_is_chosen_if_no_node_has_ever_run() {
        for settings in [InstalledSettings::Missing, node_down("127.0.0.1:3100")] {
            assert_eq!(with_dev(settings).choose(CHANGE), Ok(Choice::Dev));
        }
        let uninstalled = Machine { has_state_directory: true, ..with_dev(InstalledSettings::Missing) };
        assert_eq!(uninstalled.choose(CHANGE), Ok(Choice::Dev));
    }

    #[test]
    fn node_of_the_machine_is_chosen_if_nothing_runs() {
        let idle = |settings| Machine { dev_addresses: Vec::new(), ..with_dev(settings) };
        assert_eq!(idle(InstalledSettings::Missing).choose(READ), DEFAULT_ADDRESS);
        assert_eq!(idle(node_down("127.0.0.1:3100")).choose(READ), Ok(Choice::InstalledNode));
    }

    #[test]
    fn token_or_listener_at_the_default_address_rules_out_dev() {
        assert_eq!(with_dev(InstalledSettings::Missing).choose(Caller { has_token: true, ..READ }), DEFAULT_ADDRESS);
        assert_eq!(with_default_in_use(InstalledSettings::Missing).choose(READ), DEFAULT_ADDRESS);
    }

    #[test]
    fn node_that_is_down_does_not_lead_to_dev() {
        let has_run = Machine { has_state_directory: true, ..with_dev(node_down("127.0.0.1:3100")) };
        let custom_port = with_dev(node_down("127.0.0.1:3110"));
        let custom_ip = with_dev(node_down("127.0.0.2:3100"));
        for machine in [has_run, custom_port, custom_ip] {
            assert_eq!(machine.choose(READ), Ok(Choice::InstalledNode));
        }
    }

    #[test]
    fn several_dev_clusters_are_refused_unless_a_node_is_meant() {
        let mut machine = with_dev(InstalledSettings::Missing);
        machine.dev_addresses.push("127.0.0.1:4101".to_owned());
        assert!(machine.choose(READ).unwrap_err().ends_with("choose --admin 127.0.0.1:3101 or --admin 127.0.0.1:4101"));
        machine.is_default_address_in_use = true;
        assert_eq!(machine.choose(READ), DEFAULT_ADDRESS);
    }

    #[test]
    fn only_listeners_at_two_ports_are_two_nodes() {
        let refusal = with_default_in_use(node_up("127.0.0.1:3110")).choose(READ).unwrap_err();
        assert!(refusal.starts_with("two nodes are running"));
        for settings in [node_up("127.0.0.1:3100"), node_up("127.0.0.2:3100"), node_down("127.0.0.1:3110")] {
            assert_eq!(with_default_in_use(settings).choose(READ), Ok(Choice::InstalledNode));
        }
        assert_eq!(with_dev(node_up("127.0.0.1:3110")).choose(READ), Ok(Choice::InstalledNode));
    }

    #[test]
    fn wrong_settings_allow_only_reads_at_the_default_address() {
        let wrong = || InstalledSettings::Unusable { why: "no TOML".to_owned(), is_readable: true };
        let warning = Some("no TOML".to_owned());
        assert_eq!(with_default_in_use(wrong()).choose(READ), Ok(Choice::DefaultAddress { warning }));
        assert_eq!(with_default_in_use(wrong()).choose(CHANGE), Err("no TOML".to_owned()));
        assert_eq!(with_dev(wrong()).choose(READ), Err("no TOML".to_owned()));
    }

    #[test]
    fn node_at_the_default_address_needs_no_readable_settings() {
        let unreadable = || InstalledSettings::Unusable { why: "denied".to_owned(), is_readable: false };
        assert_eq!(with_default_in_use(unreadable()).choose(CHANGE), DEFAULT_ADDRESS);
        assert_eq!(with_dev(unreadable()).choose(READ), Err("denied".to_owned()));
    }

    #[test]
    fn listener_at_the_configured_address_wins_over_the_default() {
        assert!(matches!(with_default_in_use(node_up("127.0.0.2:3100")).listener(), Listener::Configured));
        assert!(matches!(with_default_in_use(node_down("127.0.0.1:3110")).listener(), Listener::Default));
        assert!(matches!(with_dev(node_down("127.0.0.1:3110")).listener(), Listener::Absent));
    }
}
