//! `moim config`: checks the configuration, shows the effective settings and their sources, or prints a starter file.

use clap::{Args, Subcommand};

use super::setting_flags::SettingsArgs;
use crate::{
    cli::{CliError, print_error, print_stdout, print_wrapped},
    config::{
        Origin,
        comparison::without_pasted_secret,
        keys::{FULL_KEYS, FullKey},
    },
};

#[derive(Args)]
#[command(after_help = "Examples:\n  moim config init >> moim.toml\n  moim config check --config moim.toml")]
pub struct ConfigCommand {
    #[command(subcommand)]
    what: ConfigSubcommand,
}

#[derive(Subcommand)]
enum ConfigSubcommand {
    /// Load the settings as "moim serve" would, report errors, and summarise who can access what
    Check(SettingsArgs),
    /// Show each setting's effective value and its source
    Show(SettingsArgs),
    /// Print a settings file that makes rooms private, with all other settings as comments
    Init,
}

impl ConfigCommand {
    pub fn run(self) -> Result<(), CliError> {
        match self.what {
            ConfigSubcommand::Check(settings) => check_settings(settings)?,
            ConfigSubcommand::Show(settings) => show_settings(settings)?,
            ConfigSubcommand::Init => print_stdout(&default_config_toml()),
        }
        Ok(())
    }
}

fn check_settings(settings: SettingsArgs) -> Result<(), CliError> {
    let unread_file_warning = settings.unread_file_warning();
    let (config, defaults) = settings.node_config()?;
    let warnings = crate::node::config_warnings(&config, &defaults);
    for warning in warnings.iter().chain(&unread_file_warning) {
        print_wrapped(&format!("warning: {warning}\n"));
    }
    print_wrapped(match unread_file_warning {
        Some(_) => "The configuration is valid without that file.\n",
        None => "The configuration is valid.\n",
    });
    for line in crate::node::config_summary(&config) {
        print_wrapped(&format!("{line}\n"));
    }
    Ok(())
}

fn show_settings(settings: SettingsArgs) -> Result<(), CliError> {
    if let Some(warning) = settings.unread_file_warning() {
        print_error(&warning);
    }
    let (config, origins) = settings.merge_sources()?.explain_full()?;
    let line = |(key, origin): &(&FullKey, Origin)| {
        format!("{:26} {:28} {origin}\n", key.name, without_pasted_secret(key, &(key.show)(&config)))
    };
    print_stdout(&origins.iter().map(line).collect::<String>());
    Ok(())
}

/// Returns `rights.rooms = []`, and every other default as a commented-out line. Keys are dotted, as in the manual,
/// because a table header would capture any line pasted below it.
fn default_config_toml() -> String {
    let mut text = String::from(
        "# moim's settings. The comments show the defaults. Flags and MOIM_ variables override this file.\n\
         # Set auth. Rooms are private here, so to let every user join every room, also set rights.rooms = [\"*\"].\n",
    );
    let mut section = "";
    for key in FULL_KEYS {
        let key_section = key.name.split_once('.').map_or("", |(section, _)| section);
        if key_section != section {
            section = key_section;
            text.push('\n');
        }
        // This setting has no default with authentication.
        let comment = if key.name == "rights.rooms" { "" } else { "# " };
        text += &format!("# {}\n{comment}{}\n", key.help, key.toml_line(key.default));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{FullConfig, Settings};

    #[test]
    fn generated_config_file_lists_every_default() {
        let file: String = default_config_toml()
            .lines()
            .skip(2)
            .map(|line| line.strip_prefix("# ").unwrap_or(line))
            .filter(|line| line.contains(" = "))
            .flat_map(|line| [line, "\n"])
            .collect();
        let (config, _) = Settings::default().file("moim.toml", &file).expect("valid").explain_full().expect("checked");
        let default = FullConfig::default();
        for key in FULL_KEYS.iter().filter(|key| !key.default.is_empty()) {
            assert_eq!((key.show)(&config), (key.show)(&default), "{}", key.name);
        }
    }
}
