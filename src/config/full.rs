//! [`FullConfig`]: all settings of a node.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    path::Path,
    time::Duration,
};

use super::{
    Backend, Config, Problem, TextType, Webhook, Workers,
    keys::{self, FULL_KEYS, KEYS},
};

/// A [`Config`] with the settings that it has no field for. New settings go here, because a new field of `Config` would break
/// the programs that name all of its fields.
///
/// ```no_run
/// let config = moim::FullConfig::from_env()?;
/// moim::Builder::from(config).build()?.run_blocking()?;
/// # Ok::<(), moim::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct FullConfig {
    pub base: Config,
    /// Path at which clients connect, without a trailing slash. So it is empty for `/`, like `io.path()` of Socket.IO.
    pub path: String,
    pub text_type: TextType,
    /// The `history.grace` setting: the time for which the cluster delays a lower limit of the history.
    pub history_grace: Duration,
    /// The `node.take-votes` setting: whether this node takes the vote of a voter that stops or fails.
    pub take_votes: bool,
    pub backend: Backend,
    pub webhook: Webhook,
    pub workers: Workers,
}

impl Default for FullConfig {
    fn default() -> Self {
        keys::default_config()
    }
}

impl From<Config> for FullConfig {
    fn from(base: Config) -> Self {
        Self { base, ..Self::default() }
    }
}

impl Deref for FullConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

impl DerefMut for FullConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.base
    }
}

impl FullConfig {
    /// # Errors
    /// If a setting would be lost. A node must not run without the checks that its operator has asked for.
    pub(crate) fn into_base(self) -> Result<Config, Problem> {
        let without = Self::from(self.base.clone());
        match FULL_KEYS.iter().find(|key| (key.show)(&self) != (key.show)(&without)) {
            None => Ok(self.base),
            Some(key) => Err(Problem::new(format!(
                "this app cannot use {}: it has to read its settings into a moim::FullConfig instead of a Config",
                key.name
            ))),
        }
    }

    /// Checks the relations between settings.
    pub(crate) fn check(&self) -> Result<(), Problem> {
        self.check_take_votes()?;
        self.base.check(self.take_votes)?;
        self.check_backend_settings().and_then(|()| self.check_worker_settings()).map_err(Problem::new)
    }

    /// True if a file that these settings name is not there. Its disk may not be mounted yet.
    pub fn names_missing_file(&self) -> bool {
        let is_missing = |name: &str| !name.is_empty() && !name.contains("://") && !Path::new(name).exists();
        let files = FULL_KEYS.iter().filter(|key| key.kind.starts_with("FILE")).map(|key| (key.show)(self));
        files.into_iter().any(|names| names.split(',').any(is_missing))
    }

    /// All settings by name, for another process of this node.
    pub fn written(&self) -> BTreeMap<String, String> {
        FULL_KEYS.iter().map(|key| (key.name.to_owned(), (key.show)(self))).collect()
    }

    /// Reads the settings that [`FullConfig::written`] has returned in another process.
    ///
    /// # Errors
    /// If there is one that this version does not know.
    pub fn read_back(written: &BTreeMap<String, String>) -> Result<Self, Problem> {
        let mut config = Self::default();
        for (name, text) in written {
            let key = keys::find_full(name).map_err(|_| Problem::new(format!("unknown setting \"{name}\"")))?;
            if *text != (key.show)(&config) {
                keys::apply_setting(&mut config, key, text, name)?;
            }
        }
        Ok(config)
    }

    /// The same as [`FullConfig::read_back`], for the settings of another version. Those that this one cannot read are skipped.
    pub(crate) fn read_known(written: &BTreeMap<String, String>) -> Self {
        let mut config = Self::default();
        for key in FULL_KEYS {
            if let Some(text) = written.get(key.name).filter(|text| **text != (key.show)(&config)) {
                _ = (key.set)(&mut config, text);
            }
        }
        config
    }
}

impl Config {
    /// See [`FullConfig::names_missing_file`].
    pub fn names_missing_file(&self) -> bool {
        FullConfig::from(self.clone()).names_missing_file()
    }

    /// See [`FullConfig::written`].
    pub fn written(&self) -> BTreeMap<String, String> {
        KEYS.iter().map(|key| (key.name.to_owned(), (key.show)(self))).collect()
    }

    /// See [`FullConfig::read_back`].
    pub fn read_back(written: &BTreeMap<String, String>) -> Result<Self, Problem> {
        FullConfig::read_back(written)?.into_base()
    }
}
