//! The settings of a node of `moim dev`: defaults that a project can override, and settings that it cannot give.
//!
//! Each node applies these rules itself, so they also hold for a file that was edited since the cluster's start.

use std::cmp::Reverse;

use clap::ValueEnum;

use crate::config::{
    Origin, Problem, Settings,
    keys::{self, FULL_KEYS, Role},
};

/// Settings for a short drain: the balancer checks five times a second, and nobody wants to wait after Ctrl-C.
const QUICK_DRAIN: [(&str, &str); 3] = [("drain.delay", "200ms"), ("drain.window", "2s"), ("drain.deadline", "6s")];

/// The service that a development cluster provides unless its settings say otherwise.
#[derive(Clone, Copy, ValueEnum)]
pub enum DevMode {
    Chat,
    Workers,
}

impl DevMode {
    pub fn flag(self) -> &'static str {
        match self {
            Self::Chat => "--dev=chat",
            Self::Workers => "--dev=workers",
        }
    }

    /// Adds the defaults to the settings from a file and the environment.
    pub(super) fn complete(self, settings: Settings) -> Result<Settings, Problem> {
        refuse_reserved(&settings)?;
        refuse_unused_credentials(&settings)?;
        let service = match self {
            Self::Chat => ("auth", "open"),
            Self::Workers => ("workers.namespaces", "*"),
        };
        // The drain settings must fit each other, so they apply together or not at all.
        let groups: [&[_]; 3] = [&[service], &[("can", "all")], &QUICK_DRAIN];
        let unset = groups.into_iter().filter(|group| group.iter().all(|(name, _)| settings.origin(name).is_none()));
        let defaults: Vec<_> = unset
            .flatten()
            .filter_map(|(name, value)| Some((keys::find_full(name).ok()?, (*value).to_owned())))
            .collect();
        settings.full_flags(defaults)
    }
}

/// Tip for a flag of `moim serve` that was given to `moim dev`.
pub fn dev_tip_for_flag(flag: &str) -> Option<String> {
    let key = FULL_KEYS.iter().find(|key| flag.strip_prefix("--") == Some(&key.flag()))?;
    Some(if key.has_role(Role::SetByDev) {
        format!("'moim dev' chooses {} itself; see --data, --nodes and --port", key.name)
    } else {
        format!("'moim dev' takes this setting from {}, or from the file given with --config", key.variable())
    })
}

/// Rewrites the flags in a message as the variables that `moim dev` takes instead: `MOIM_JWT_KEYS` for `--jwt-keys`.
pub(super) fn rewrite_flags_as_variables(text: &str) -> String {
    let mut keys: Vec<_> = FULL_KEYS.iter().filter(|key| !key.has_role(Role::SetByDev)).collect();
    // The longest come first, because one flag may begin another.
    keys.sort_by_key(|key| Reverse(key.name.len()));
    keys.iter().fold(text.to_owned(), |text, key| text.replace(&format!("--{}", key.flag()), &key.variable()))
}

fn refuse_reserved(settings: &Settings) -> Result<(), Problem> {
    let describe = |name| match settings.origin(name)? {
        // `MOIM_ADMIN` is tolerated, because it also tells commands where the cluster is.
        Origin::Variable(_) if name == "admin" => None,
        origin => Some(format!("{name} ({origin})")),
    };
    let given: Vec<_> =
        FULL_KEYS.iter().filter(|key| key.has_role(Role::SetByDev)).filter_map(|key| describe(key.name)).collect();
    if given.is_empty() {
        return Ok(());
    }
    Err(Problem::new(format!(
        "\"moim dev\" cannot use {}. It sets up the nodes itself, on loopback, without TLS or admin tokens. Remove these \
         settings, and use --data, --nodes and --port instead",
        given.join(", ")
    )))
}

/// Refuses keys or a hook without `auth`, whose default would turn clients with valid credentials into guests.
fn refuse_unused_credentials(settings: &Settings) -> Result<(), Problem> {
    for (name, auth) in [("jwt.keys", "jwt"), ("hook.url", "hook")] {
        if let Some(origin) = settings.origin(name)
            && settings.origin("auth").is_none()
        {
            return Err(Problem::new(format!(
                "{name} ({origin}) has no effect without auth; set auth = \"{auth}\" or MOIM_AUTH={auth}"
            )));
        }
    }
    Ok(())
}
