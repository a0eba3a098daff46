//! The command line: parses the arguments, runs the command, and turns its result into an exit code.
//!
//! Exit codes: 0 done, 1 failed, 2 wrong usage or configuration, 3 refused as unsafe. Every error message ends with
//! what to do next. The commands know nothing about a node's internals and talk to it through the admin port. Only
//! `restore` and `node recover` open a data directory, which no node may be using.

mod admin_client;
mod bench;
mod chat;
mod cluster;
mod data;
mod deploy;
mod dev;
mod http_request;
mod log_setup;
mod npm_package;
mod processes;
mod serve;
mod settings;
mod terminal;
mod worker;

use std::{fmt, process::ExitCode};

use clap::{CommandFactory, Parser, Subcommand};

use self::{
    admin_client::{AdminClient, AdminConnectionArgs},
    cluster::status::worker_stops::ClientCounts,
    deploy::{
        rolling_restart::{RestartMethods, can_spare_voter, restart_all_nodes},
        upgrade::upgrade_at_address,
    },
    settings::{dev_settings::DevMode, setting_flags::SettingsArgs},
    terminal::{
        output::{
            fail_on_stdout_error, format_table, pad_right, pluralize, print_error, print_progress, print_stdout,
            print_wrapped, shell_quote, try_write_stdout,
        },
        stop_signal::catch_stop_signal,
    },
};
use crate::config::Problem;

#[derive(Parser)]
#[command(name = "moim", version = crate::VERSION, about = "A Socket.IO chat server with zero-downtime deploys", after_help = HELP_EXAMPLES, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: MoimCommand,
}

const HELP_EXAMPLES: &str = "\
Examples: moim dev (three nodes to try), moim serve --auth open (one node)
Exit codes: 0 done, 1 failed, 2 bad usage or settings, 3 refused as unsafe";

#[derive(Subcommand)]
enum MoimCommand {
    /// Run a whole cluster on this machine, with a chat page
    Dev(dev::DevClusterCommand),
    /// Run one node
    Serve(serve::ServeCommand),
    /// Show the status of each node
    Status(cluster::status::StatusCommand),
    /// Show or follow cluster events
    Events(cluster::events::EventsCommand),
    /// Take a node out of service without stopping it
    Drain(deploy::drain::DrainCommand),
    /// Put a drained node back into service
    Undrain(deploy::drain::UndrainCommand),
    /// Replace a node's binary while clients stay connected
    Upgrade(deploy::upgrade::UpgradeCommand),
    /// Show, add, promote, replace or remove nodes
    Node(cluster::node_membership::NodeMembershipCommand),
    /// List rooms, or show one with its messages
    Room(chat::room::RoomCommand),
    /// List sockets, or show or disconnect one
    Socket(chat::socket::SocketCommand),
    /// Show, ban or erase users, or add them to rooms
    User(chat::user::UserAdminCommand),
    /// Restart the nodes one by one and report client impact
    RollingRestart(deploy::rolling_restart::RollingRestartCommand),
    /// Apply a lower history limit without waiting
    Retention(data::retention::RetentionCommand),
    /// Remove deleted data from the disks of all nodes
    Compact(data::compact::CompactCommand),
    /// Save rooms, members and messages to a file
    Backup(data::backup::BackupCommand),
    /// Create a new cluster from a backup
    Restore(data::restore::RestoreCommand),
    /// Write the chat, or the data of one user, as JSON Lines
    Export(data::export::ExportCommand),
    /// Import an export, or the messages of another chat
    Import(data::import::ImportCommand),
    /// Show the webhook backlog, or skip an event
    Webhook(chat::webhook::WebhookCommand),
    /// Create secrets and tokens, or check a client token
    Token(settings::token::TokenCommand),
    /// Write the npm package for your Socket.IO app
    Worker(worker::WorkerCommand),
    /// Measure a running cluster with real connections
    Bench(bench::BenchCommand),
    /// Check, show or generate a configuration
    Config(settings::config::ConfigCommand),
    /// Check that the local node is live or ready
    #[command(hide = true)]
    Probe(cluster::probe::ProbeCommand),
    /// Write shell completions to standard output
    Completions { shell: clap_complete::Shell },
}

/// The exit code for invalid arguments or settings.
const USAGE_EXIT_CODE: u8 = 2;

/// Why a command failed. The variant determines the exit code.
#[derive(Debug)]
pub enum CliError {
    /// The command ran and failed.
    Failed(String),
    /// The arguments or settings are invalid.
    Usage(String),
    /// Like `Usage`, for a missing file that the settings refer to. Its disk may not be mounted yet.
    FileMissing(String),
    /// The command was refused because it would be unsafe.
    Unsafe(String),
    /// A node permanently refuses an upgrade in place.
    NeedsRestart(String),
    /// The reason was already reported to the user. Holds the exit code.
    Reported(u8),
}

impl CliError {
    pub fn failed(why: impl fmt::Display) -> Self {
        Self::Failed(why.to_string())
    }

    fn print_and_get_exit_code(&self) -> u8 {
        if !matches!(self, Self::Reported(_)) {
            print_error(&self.to_string());
        }
        self.exit_code()
    }

    fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Usage(_) | Self::FileMissing(_) => USAGE_EXIT_CODE,
            Self::Unsafe(_) | Self::NeedsRestart(_) => 3,
            Self::Reported(code) => *code,
        }
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(why) | Self::Usage(why) | Self::FileMissing(why) => f.write_str(why),
            Self::Unsafe(why) => write!(f, "refused: {why}"),
            Self::NeedsRestart(why) => write!(f, "refused: {why}; restart it instead"),
            Self::Reported(_) => f.write_str("see above"),
        }
    }
}

impl From<moim_raft::Error> for CliError {
    fn from(error: moim_raft::Error) -> Self {
        match error {
            moim_raft::Error::Refused(why) => Self::Unsafe(why),
            error => Self::Failed(error.why().to_owned()),
        }
    }
}

impl From<Problem> for CliError {
    fn from(problem: Problem) -> Self {
        Self::Usage(problem.to_string())
    }
}

pub fn run_cli() -> ExitCode {
    let subcommand_name = std::env::args_os().nth(1).unwrap_or_default();
    let cli = Cli::try_parse()
        .unwrap_or_else(|error| terminal::usage_tips::with_tip(error, &subcommand_name.to_string_lossy()).exit());
    // Nodes, `moim bench` and `moim dev` need a file descriptor per connection, and a store needs hundreds.
    crate::limits::file_descriptors::raise_file_limit_quietly();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(&format!("cannot start: {error}; see this user's thread and open file limits"));
            return ExitCode::from(1);
        }
    };
    match runtime.block_on(run_cli_subcommand(cli.command)).and_then(|()| fail_on_stdout_error()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => ExitCode::from(failure.print_and_get_exit_code()),
    }
}

async fn run_cli_subcommand(command: MoimCommand) -> Result<(), CliError> {
    match command {
        MoimCommand::Dev(dev) => dev.run().await,
        MoimCommand::Serve(serve) => serve.run().await,
        MoimCommand::Status(status) => status.run().await,
        MoimCommand::Events(events) => events.run().await,
        MoimCommand::Drain(drain) => drain.run().await,
        MoimCommand::Undrain(undrain) => undrain.run().await,
        MoimCommand::Upgrade(upgrade) => upgrade.run().await,
        MoimCommand::Node(node) => node.run().await,
        MoimCommand::Room(room) => room.run().await,
        MoimCommand::Socket(socket) => socket.run().await,
        MoimCommand::User(user) => user.run().await,
        MoimCommand::RollingRestart(restart) => restart.run().await,
        MoimCommand::Retention(retention) => retention.run().await,
        MoimCommand::Compact(compact) => compact.run().await,
        MoimCommand::Backup(backup) => backup.run().await,
        MoimCommand::Restore(restore) => restore.run().await,
        MoimCommand::Export(export) => export.run().await,
        MoimCommand::Import(import) => import.run().await,
        MoimCommand::Webhook(webhook) => webhook.run().await,
        MoimCommand::Bench(bench) => bench.run().await,
        MoimCommand::Probe(probe) => probe.run().await,
        MoimCommand::Token(token) => token.run(),
        MoimCommand::Worker(worker) => worker.run(),
        MoimCommand::Config(config) => config.run(),
        MoimCommand::Completions { shell } => {
            try_write_stdout(&terminal::completions::completion_script(shell, Cli::command()));
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_help_text_fits_a_terminal() {
        let mut pending = vec![Cli::command()];
        while let Some(mut command) = pending.pop() {
            let mut narrow = command.clone().term_width(80);
            let help = format!("{}{}", narrow.render_help(), narrow.render_long_help());
            let long: Vec<&str> = help.lines().filter(|line| line.chars().count() > 80).collect();
            assert!(long.is_empty(), "{}: {long:#?}", command.get_name());
            pending.extend(command.get_subcommands_mut().map(|subcommand| subcommand.clone()));
        }
    }
}
