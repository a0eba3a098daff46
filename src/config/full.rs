//! [`FullConfig`]: all of a node's settings, including those that [`Config`] has no field for.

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

/// A [`Config`] plus newer settings. New settings go here, because adding a field to `Config` would break code that
/// lists all of its fields.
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
    /// The path that clients connect to, without a trailing slash. It is empty for `/`, like Socket.IO's `io.path()`.
    pub path: String,
    pub text_type: TextType,
    /// `history.grace`: how long the cluster waits before applying a lower history limit.
    pub history_grace: Duration,
    /// `node.take-votes`: whether this node takes over the vote of a voter that stops or fails.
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
    /// Converts to a plain [`Config`]. Fails if a setting would be lost, because a node must not run without checks
    /// that its operator asked for.
    pub(crate) fn into_base(self) -> Result<Config, Problem> {
        let base_only = Self::from(self.base.clone());
        match FULL_KEYS.iter().find(|key| (key.show)(&self) != (key.show)(&base_only)) {
            None => Ok(self.base),
            Some(key) => Err(Problem::new(format!(
                "this app cannot use {}: it has to read its settings into a moim::FullConfig instead of a Config",
                key.name
            ))),
        }
    }

    pub(crate) fn check(&self) -> Result<(), Problem> {
        self.check_take_votes()?;
        self.base.check(self.take_votes)?;
        self.check_backend_settings().and_then(|()| self.check_worker_settings()).map_err(Problem::new)
    }

    /// True if the settings refer to a missing file. Its disk may not be mounted yet.
    pub fn names_missing_file(&self) -> bool {
        let is_missing = |name: &str| !name.is_empty() && !name.contains("://") && !Path::new(name).exists();
        let mut file_lists = FULL_KEYS.iter().filter(|key| key.kind.starts_with("FILE")).map(|key| (key.show)(self));
        file_lists.any(|names| names.split(',').any(is_missing))
    }

    /// Returns all settings as text, by name, to pass to another process of this node.
    pub fn written(&self) -> BTreeMap<String, String> {
        FULL_KEYS.iter().map(|key| (key.name.to_owned(), (key.show)(self))).collect()
    }

    /// Parses the output of [`FullConfig::written`] from another process.
    ///
    /// # Errors
    /// If it contains a setting that this version does not know.
    pub fn read_back(written: &BTreeMap<String, String>) -> Result<Self, Problem> {
        let mut config = Self::default();
        for (name, text) in written {
            let key = keys::find_full(name).map_err(|_| Problem::new(format!("unknown setting \"{name}\"")))?;
            keys::apply_setting(&mut config, key, text, name)?;
        }
        Ok(config)
    }

    /// Like [`FullConfig::read_back`], but skips settings that this version cannot read.
    pub(crate) fn read_known(written: &BTreeMap<String, String>) -> Self {
        let mut config = Self::default();
        for key in FULL_KEYS {
            if let Some(text) = written.get(key.name) {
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
