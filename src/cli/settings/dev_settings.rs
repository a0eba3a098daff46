//! Settings for the nodes of `moim dev`: defaults that a project can override, and reserved settings that it cannot.
//!
//! Each node applies these rules itself, so they also cover a file that was edited after the cluster started.

use std::cmp::Reverse;

use clap::ValueEnum;

use crate::config::{
    Origin, Problem, Settings,
    keys::{self, FULL_KEYS, Role},
};

/// Drains can be short, because the balancer checks five times a second and nobody wants to wait after Ctrl-C.
const QUICK_DRAIN: [(&str, &str); 3] = [("drain.delay", "200ms"), ("drain.window", "2s"), ("drain.deadline", "6s")];

const EXAMPLE_NAMESPACES: (&str, &str) = ("namespaces", "/,/normal-chat,/group-chat");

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

    /// Adds the development defaults to the settings from the file and environment.
    pub(super) fn complete(self, settings: Settings) -> Result<Settings, Problem> {
        refuse_reserved(&settings)?;
        refuse_unused_credentials(&settings)?;
        let service = match self {
            Self::Chat => ("auth", "open"),
            Self::Workers => ("workers.namespaces", "*"),
        };
        // The drain settings depend on each other, so their defaults apply together or not at all.
        let groups: [&[(&str, &str)]; 4] = [&[service], &[("can", "all")], &[EXAMPLE_NAMESPACES], &QUICK_DRAIN];
        let unset_groups =
            groups.into_iter().filter(|group| group.iter().all(|(name, _)| settings.origin(name).is_none()));
        let defaults: Vec<_> = unset_groups
            .flatten()
            .filter_map(|(name, value)| Some((keys::find_full(name).ok()?, (*value).to_owned())))
            .collect();
        settings.full_flags(defaults)
    }
}

/// Returns a tip for a `moim serve` flag that was passed to `moim dev`.
pub fn dev_tip_for_flag(flag: &str) -> Option<String> {
    let key = FULL_KEYS.iter().find(|key| flag.strip_prefix("--") == Some(&key.flag()))?;
    Some(if key.has_role(Role::SetByDev) {
        format!("'moim dev' chooses {} itself; see --data, --nodes and --port", key.name)
    } else {
        format!("'moim dev' takes this setting from {}, or from the file given with --config", key.variable())
    })
}

/// Replaces the flags in a message with the variables that `moim dev` takes, such as `MOIM_JWT_KEYS` for `--jwt-keys`.
pub(super) fn rewrite_flags_as_variables(text: &str) -> String {
    let mut keys: Vec<_> = FULL_KEYS.iter().filter(|key| !key.has_role(Role::SetByDev)).collect();
    // Longest first, because one flag may be a prefix of another.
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

/// Refuses keys or a hook if `auth` is unset, because its default would treat clients with valid credentials as guests.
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
