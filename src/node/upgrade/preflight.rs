//! The preflight for a restart or an upgrade in place: checks that the binary on disk can run this node, and reports
//! what would change. It does not affect the running node.

use std::{collections::BTreeMap, net::SocketAddr};

use moim_raft::{
    internal::{self, LimitSettings},
    level::{self, Level},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    UpgradeRefused,
    program_check_and_exec::{ProgramCapabilities, UpgradableProgram},
    successor_settings::SuccessorSettings,
};
use crate::{
    config::{
        ExplicitDefaults, FullConfig,
        comparison::{SettingChange, setting_changes},
        limit_forecast::{LimitPlan, NamedLimits},
        open_connections::needed_connections,
    },
    node::{
        Node,
        defaults_check::{DefaultsCheck, NarrowDefault},
        loaded_settings::served_namespaces,
        retention::PendingFallStatus,
        service_monitor::program_fingerprint,
    },
};

/// The changes that a restart or an upgrade in place would bring to one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Plan")]
pub struct NodePlan {
    /// Version of the binary on disk. `null` if unknown.
    pub version: Option<String>,
    /// Highest format level that the binary understands.
    pub max_level: Option<Level>,
    /// True if it is a different build from the running one, even if the version is the same.
    pub is_other_build: bool,
    /// The settings that would change. For a cluster-wide limit, `from` is the value in force, and `to` is the value if
    /// all voters had these settings.
    pub changes: Vec<SettingChange>,
    /// Why the version or the changes are unknown.
    pub unknown: Option<String>,
    /// Why the node cannot be upgraded in place.
    pub needs_restart: Option<String>,
}

/// The changes that a restart or an upgrade in place would bring to one node, and to the cluster's limits.
// New fields go here, because adding one to `NodePlan` would break code that names all of its fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Plan")]
#[non_exhaustive]
pub struct FullNodePlan {
    #[serde(flatten)]
    pub base: NodePlan,
    /// The warnings of `moim config check` about the next settings.
    pub warnings: Vec<String>,
    /// `null` if the next settings are not known.
    pub limits: Option<LimitPlan>,
    /// Why clients would reject the client port's next certificate. Omitted if they would accept it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_flaw: Option<String>,
}

impl From<NodePlan> for FullNodePlan {
    fn from(base: NodePlan) -> Self {
        Self { base, ..Self::default() }
    }
}

impl FullNodePlan {
    /// Compares the plan with the limits in force. An earlier version cannot show that a limit ends, and a still older
    /// one reports no limits, so that `in_force` is needed.
    pub fn compare_with(&mut self, in_force: &LimitSettings) {
        let from_changes =
            || self.base.unknown.is_none().then(|| LimitPlan::from_changes(in_force, &self.base.changes));
        if let Some(limits) = self.limits.take().or_else(from_changes) {
            self.set_limits(limits);
        }
    }

    fn set_limits(&mut self, limits: LimitPlan) {
        limits.correct_changes(&mut self.base.changes);
        self.limits = Some(limits);
    }
}

/// Runs the preflight, and returns the plan for an upgrade in place if `in_place` is set, or else for a restart.
///
/// # Errors
/// If the binary on disk could not run this node.
pub async fn plan_deploy(node: &Node, in_place: bool) -> Result<FullNodePlan, UpgradeRefused> {
    let Some(program) = &node.upgrade.program else { return Ok(restart_only_plan(NOT_REPLACEABLE.to_owned())) };
    // The check would run the application that embeds moim, which may do anything before it builds its server.
    if program.is_app && !in_place {
        let why = "an application is not checked before a restart".to_owned();
        return Ok(NodePlan { unknown: Some(why), ..NodePlan::default() }.into());
    }
    let capabilities = match run_preflight(node, program, in_place).await {
        Ok(capabilities) => capabilities,
        // From moim's own binary, `NeedsRestart` means that it lacks the check flag. The only such release predates
        // the `DEPLOY_RECORD` level, so not even a restart would work once the cluster has reached that level.
        Err(UpgradeRefused::NeedsRestart(why))
            if !program.is_app && node.store.cluster_supports(level::DEPLOY_RECORD) =>
        {
            return Err(UpgradeRefused::NotNow(format!("{why}, and can no longer read this cluster's data")));
        }
        Err(UpgradeRefused::NeedsRestart(why)) => return Ok(restart_only_plan(why)),
        Err(refused) => return Err(refused),
    };

    Ok(plan_from_capabilities(node, program, capabilities).await)
}

async fn plan_from_capabilities(
    node: &Node,
    program: &UpgradableProgram,
    capabilities: ProgramCapabilities,
) -> FullNodePlan {
    let needs_restart = program.check_can_take_over(&capabilities).err().map(|refused| refused.to_string());
    let ProgramCapabilities { version, build, levels, settings, limits, warnings, .. } = capabilities;
    // Depending on its version, the binary reports all settings, only a few such as its addresses, or none.
    let full_settings = settings.as_ref().filter(|settings| !settings.written.is_empty());
    let connections = connections_needed_now(node);

    let base = NodePlan {
        version: match version {
            Some(version) => Some(version),
            None => program.read_version().await,
        },
        max_level: Some(levels.max),
        is_other_build: build.as_deref() != Some(program_fingerprint()),
        unknown: full_settings.is_none().then(|| "that version does not report all of its settings".to_owned()),
        changes: match (full_settings, &settings) {
            (Some(full), _) => setting_changes(&node.config, &full.written, &full.given, connections),
            (None, Some(partial)) => setting_changes(&node.config, &addresses_by_setting(partial), &[], connections),
            (None, None) => Vec::new(),
        },
        needs_restart,
    };

    let mut plan = FullNodePlan { warnings, ..base.into() };
    if let Some(full) = full_settings {
        let next = FullConfig::read_known(&full.written);
        plan.certificate_flaw = certificate_flaw(node, &next);
        // Earlier versions report no limits.
        let limits = limits.unwrap_or_else(|| NamedLimits::of(&next.limit_settings(&ExplicitDefaults::default())));
        plan.set_limits(plan_limits(node, limits));
    }
    plan
}

fn connections_needed_now(node: &Node) -> usize {
    let [websockets, polling] = node.sessions.transports.counts().open.map(|count| count as usize);
    let proxied_to_this_node = node.sessions.transports.proxied_count();
    let direct = websockets.saturating_sub(proxied_to_this_node);
    let proxied_to_other_nodes = node.proxy.websocket_count();
    needed_connections(direct + proxied_to_other_nodes, polling)
}

/// Returns why clients would reject the next certificate. The CLI, which knows the operator's intent, may refuse it.
fn certificate_flaw(node: &Node, next: &FullConfig) -> Option<String> {
    let Ok(Some(next_tls)) = next.tls.open("tls") else { return None };
    let current_tls = node.client_tls.as_ref()?;
    Some(current_tls.flaw_of(&next_tls.certificates())?.to_string())
}

fn plan_limits(Node { store, .. }: &Node, next: NamedLimits) -> LimitPlan {
    let voters = store.status().voters;
    let now = store.time();
    store.read(|state| {
        let schedule = internal::limit_schedule(state);
        // A fall is a lowering of limits, which takes effect only after a grace period.
        let grace_elapsed_ms =
            PendingFallStatus::of(state, now).map_or(0, |fall| schedule.grace_ms.saturating_sub(fall.in_ms));
        let limits_by_voter = voters
            .iter()
            .map(|id| (id.to_string(), internal::declared_settings(state, *id).as_ref().map(NamedLimits::of)));
        LimitPlan::new(&schedule, grace_elapsed_ms, limits_by_voter.collect(), next)
    })
}

/// Why a process whose binary is unknown cannot be upgraded in place.
pub(super) const NOT_REPLACEABLE: &str = "this process cannot replace itself";

/// Checks that the binary starts with its settings, understands the cluster's data, and is accepted by the other nodes.
pub(super) async fn run_preflight(
    node: &Node,
    program: &UpgradableProgram,
    in_place: bool,
) -> Result<ProgramCapabilities, UpgradeRefused> {
    let next = program.check_new_version(node, node.store.read(|state| state.level())).await?;
    if let Some(settings) = &next.settings {
        settings.validate(node, in_place).await?;
        check_defaults(node, &FullConfig::read_known(&settings.written), &next.narrow_defaults)
            .map_err(UpgradeRefused::Settings)?;
    }
    Ok(next)
}

/// Makes the [check](DefaultsCheck) that the next process would make, because only this one can read the state.
fn check_defaults(node: &Node, next: &FullConfig, names: &[String]) -> Result<(), String> {
    let defaults = NarrowDefault::ALL.into_iter().filter(|default| names.iter().any(|name| name == default.setting()));
    let check = DefaultsCheck::new(defaults.collect(), node.config.clone(), served_namespaces(next, &node.handlers)?);
    node.store.read(|state| check.run(state)).map_err(|refusal| refusal.why().to_owned())
}

fn restart_only_plan(why: String) -> FullNodePlan {
    NodePlan { unknown: Some(why.clone()), needs_restart: Some(why), ..NodePlan::default() }.into()
}

fn addresses_by_setting(settings: &SuccessorSettings) -> BTreeMap<String, String> {
    let addresses: [(&str, SocketAddr); 3] =
        [("client", settings.client), ("admin", settings.admin), ("peer", settings.peer)];
    addresses.into_iter().map(|(name, address)| (name.to_owned(), address.to_string())).collect()
}
