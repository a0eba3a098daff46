//! Defines a command-line flag for each setting, and loads a node's settings from the flags, environment and file.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};

use super::dev_settings::rewrite_flags_as_variables;
use crate::{
    cli::{CliError, DevMode},
    config::{
        ExplicitDefaults, FullConfig, LogFormat, Problem, Settings,
        keys::{self, FULL_KEYS, FullKey},
        value::log_format,
    },
    node::defaults_check::check_choices,
};

/// The settings file used by the Debian package and the systemd unit.
pub const INSTALLED_SETTINGS_FILE: &str = "/etc/moim/moim.toml";
/// The settings needed for a first cluster, which `-h` shows. `--help` shows all.
const SHORT_HELP_SETTINGS: [&str; 11] =
    ["name", "data", "client", "admin", "peer", "join", "expect", "cluster-secret-file", "auth", "can", "jwt.keys"];

/// `--config` and one flag for each setting.
#[derive(Default)]
pub struct SettingsArgs {
    file: Option<PathBuf>,
    flags: Vec<(&'static FullKey, String)>,
    dev: Option<DevMode>,
}

impl SettingsArgs {
    /// The settings that all nodes of `moim dev` share.
    pub fn for_dev(file: Option<PathBuf>, mode: DevMode) -> Self {
        // `MOIM_ADMIN` tells commands where to connect, so a flag must keep it from being read as a node's setting.
        let default_admin_flag = keys::find_full("admin").map(|key| (key, key.default.to_owned()));
        Self { file: file.or_else(file_from_environment), flags: Vec::from_iter(default_admin_flag), dev: Some(mode) }
    }

    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Merges the file, the environment and the flags. Later ones override earlier ones.
    pub fn merge_sources(self) -> Result<Settings, Problem> {
        let settings = match self.file {
            Some(file) => Settings::default().open(&file)?,
            None => Settings::default(),
        };
        let mut settings = settings.environment_of(std::env::vars_os())?;
        if let Some(mode) = self.dev {
            settings = mode.complete(settings)?;
        }
        settings.full_flags(self.flags)
    }

    /// Warns if no settings file was given but one exists in the working directory or was installed, since the user
    /// probably expects it to be read.
    pub fn unread_file_warning(&self) -> Option<String> {
        let unread = ["moim.toml", INSTALLED_SETTINGS_FILE].into_iter().find(|file| Path::new(file).is_file())?;
        self.file.is_none().then(|| format!("no file was read, but there is a {unread} here: add --config {unread}"))
    }

    /// Loads the settings and checks that a node could start with them. Used by `moim serve` and `moim config check`.
    pub fn node_config(self) -> Result<(FullConfig, ExplicitDefaults), CliError> {
        let is_settings_file_missing = self.file.as_ref().is_some_and(|file| !file.exists());
        let is_dev = self.dev.is_some();
        let to_error = |problem: Problem, is_file_missing| {
            let why = if is_dev { rewrite_flags_as_variables(&problem.to_string()) } else { problem.to_string() };
            if is_file_missing { CliError::FileMissing(why) } else { CliError::Usage(why) }
        };
        let unread_file_hint = self.unread_file_warning().map(|warning| format!("; {warning}")).unwrap_or_default();

        let settings = self.merge_sources().map_err(|problem| to_error(problem, is_settings_file_missing))?;
        let defaults = settings.explicit_defaults();
        let (config, _) = settings.explain_full().map_err(|problem| to_error(problem, is_settings_file_missing))?;

        if config.auth.is_none() && config.has_chat() {
            return Err(CliError::Usage(format!(
                "choose how to authenticate users: --auth open trusts every client (for development), --auth jwt \
                 checks signed tokens, --auth hook calls your backend{unread_file_hint}"
            )));
        }
        check_choices(&config, &defaults).map_err(CliError::Usage)?;
        crate::node::check_config_and_files(&config)
            .map_err(|problem| to_error(problem, config.names_missing_file()))?;
        Ok((config, defaults))
    }

    /// Returns the log format from the flags and environment only, because the file may be unreadable.
    pub fn log_format(&self) -> LogFormat {
        let flag = self.flags.iter().find(|(key, _)| key.name == "log.format").map(|(_, text)| text.clone());
        let text = flag.or_else(|| std::env::var("MOIM_LOG_FORMAT").ok());
        text.and_then(|text| log_format::parse(&text).ok()).unwrap_or(LogFormat::Text)
    }
}

/// As with all settings, an empty variable counts as unset.
fn file_from_environment() -> Option<PathBuf> {
    std::env::var_os("MOIM_CONFIG").filter(|name| !name.is_empty()).map(PathBuf::from)
}

impl Args for SettingsArgs {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .short('c')
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help("TOML file; flags and MOIM_… variables override it");
        let dev = Arg::new("dev").long("dev").value_parser(clap::value_parser!(DevMode)).hide(true);
        FULL_KEYS.iter().fold(command.args([file, dev]), |command, key| command.arg(clap_arg_for_setting(key)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Builds a setting's flag. Its value is parsed later, in the same way as values from other sources.
fn clap_arg_for_setting(key: &'static FullKey) -> Arg {
    let default = if key.default.is_empty() { String::new() } else { format!(" [default: {}]", key.default) };
    let heading = match key.name.split_once('.') {
        None => "Main settings",
        Some(_) => "Other settings",
    };
    let arg = Arg::new(key.name)
        .long(key.flag())
        .value_name(key.kind)
        .action(ArgAction::Set)
        .help_heading(heading)
        .hide_short_help(!SHORT_HELP_SETTINGS.contains(&key.name))
        .help(format!("{}{default}", key.help));
    if key.is_switch() { arg.num_args(0..=1).default_missing_value("true") } else { arg.allow_hyphen_values(true) }
}

impl FromArgMatches for SettingsArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = FULL_KEYS
            .iter()
            .filter(|key| matches.value_source(key.name) == Some(ValueSource::CommandLine))
            .filter_map(|key| Some((key, matches.get_one::<String>(key.name)?.clone())))
            .collect();
        let file = matches.get_one::<PathBuf>("config").cloned().or_else(file_from_environment);
        Ok(Self { file, flags, dev: matches.get_one("dev").copied() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
