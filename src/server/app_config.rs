//! Loads and validates the settings of an application that builds its own [`Server`](crate::Server).

use std::{env, path::Path};

use super::Error;
use crate::config::{
    Auth, Config, ExplicitDefaults, FullConfig, Problem, Settings, backend_urls, is_unset,
    keys::{FULL_KEYS, FullKey},
};

impl Config {
    /// Reads the settings from the environment: the `MOIM_…` variables override the file that `MOIM_CONFIG` names.
    ///
    /// # Errors
    /// If a variable or line is invalid. The error names it and the closest known name. Settings that exist only in
    /// [`FullConfig`], such as `history.grace`, are errors too.
    pub fn from_env() -> Result<Self, Error> {
        Ok(FullConfig::from_env()?.into_base()?)
    }
}

impl FullConfig {
    /// Like [`Config::from_env`], with all settings.
    pub fn from_env() -> Result<Self, Error> {
        Ok(settings_from_env()?.into_unchecked()?)
    }

    /// Validates settings that an application has built in code, and fills in the defaults that depend on `auth`.
    ///
    /// # Errors
    /// If a setting is missing or invalid. The error names it, and says how to fix it.
    pub(crate) fn check_for_app(&mut self) -> Result<(), Problem> {
        if self.auth.is_none() && self.has_chat() {
            return Err(Problem::new(
                "the settings do not say how to authenticate users. Set `auth` (MOIM_AUTH): `Auth::Open` trusts every \
                 client, for development; `Auth::Jwt` checks signed tokens; `Auth::Hook` asks your backend",
            ));
        }
        // Without cookies, a page from another origin has nothing to authenticate with.
        if self.auth == Some(Auth::Hook) && is_unset(&self.origins) && !backend_urls::forwards_browser_credentials(self)
        {
            self.origins = vec!["*".to_owned()];
        }
        self.fill_access_defaults();
        self.check()
    }
}

fn settings_from_env() -> Result<Settings, Problem> {
    let file = env::var_os("MOIM_CONFIG").filter(|name| !name.is_empty());
    let settings = file.map_or_else(|| Ok(Settings::default()), |file| Settings::default().open(Path::new(&file)))?;
    settings.environment_of(env::vars_os())
}

/// The settings that the environment explicitly sets to their default. Errors are left to [`Config::from_env`], because
/// an application may not use the environment.
pub fn explicit_defaults_from_env() -> ExplicitDefaults {
    settings_from_env().unwrap_or_default().explicit_defaults()
}

/// Rewrites command-line flags in an error message as config fields: `--jwt-keys` becomes `jwt.keys`.
pub fn rewrite_flags_as_fields(text: &str) -> String {
    let mut keys: Vec<&FullKey> = FULL_KEYS.iter().collect();
    // Longest first, because `--peer` is a prefix of `--peer-tls-cert`.
    keys.sort_by_key(|key| std::cmp::Reverse(key.name.len()));
    keys.iter().fold(text.to_owned(), |text, key| {
        text.replace(&format!("--{}", key.flag()), &format!("`{}`", key.name.replace('-', "_")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_config_fields_instead_of_flags() {
        let mut config = FullConfig::from(Config { auth: Some(Auth::Jwt), ..Config::default() });
        let why = Error::from(config.check_for_app().expect_err("it has no keys")).to_string();
        assert!(why.starts_with("`auth` jwt needs the keys") && why.contains("with `jwt.keys`"), "{why}");
        config.jwt.keys = vec!["secret".to_owned()];
        config.peer = ([0, 0, 0, 0], 3200).into();
        let why = Error::from(config.check_for_app().expect_err("it has no secret")).to_string();
        assert!(why.contains("the same `cluster_secret_file`, or a loopback `peer`"), "{why}");
    }

    #[test]
    fn cookie_auth_defaults_to_same_origin() {
        let mut config = FullConfig::from(Config { auth: Some(Auth::Hook), ..Config::default() });
        config.hook.url = "https://shop.example/who".to_owned();
        config.check_for_app().expect("nothing is missing");
        assert!(config.origins.is_empty(), "only the server's own origin is allowed");

        config.hook.headers.clear();
        config.origins = vec!["*".to_owned()];
        config.check_for_app().expect("no cookie is asked for");
        assert_eq!(config.origins, ["*"]);
    }
}
