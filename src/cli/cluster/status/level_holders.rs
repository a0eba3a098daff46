//! Tells `moim status` which nodes hold back the cluster's format level, which rises only once all members support it.

use crate::cli::admin_client::{ClusterStatus, NodeStatus, is_stopped_learner};

/// Names the nodes that hold back the level, and the remedy. `None` if no node supports a higher level.
pub fn describe_level_holders(cluster: &ClusterStatus) -> Option<String> {
    let level = cluster.level?;
    let members = || cluster.nodes.iter().filter(|node| node.role != "joining");
    let next = members().filter_map(|node| node.max_level).filter(|max| *max > level).min()?;
    // A member that has never started has announced no level (`None`), so it also holds the level back.
    let holders = members().filter(|node| node.max_level <= Some(level));
    let (stopped_learners, to_upgrade): (Vec<_>, Vec<_>) = holders.partition(|node| is_stopped_learner(node));

    let mut remedies = Vec::new();
    if !to_upgrade.is_empty() {
        remedies.push(format!("upgrade {}", names(&to_upgrade)));
    }
    for node in &stopped_learners {
        let argument = node.name_or_id(&cluster.nodes);
        remedies.push(format!("remove the stopped learner with \"moim node remove {argument}\""));
    }
    if remedies.is_empty() {
        return None;
    }
    Some(format!(
        "format level {level} is held by {}. To raise it to {next}, which cannot be undone, {}\n",
        names(&[to_upgrade, stopped_learners].concat()),
        remedies.join(", and ")
    ))
}

fn names(nodes: &[&NodeStatus]) -> String {
    nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn line(others: &[Value]) -> Option<String> {
        let upgraded = json!({ "name": "a", "role": "voter", "ready": true, "max_level": 19 });
        let nodes = [&[upgraded], others].concat();
        describe_level_holders(&serde_json::from_value(json!({ "level": 18, "nodes": nodes })).expect("a response"))
    }

    #[test]
    fn running_holder_is_upgraded_and_stopped_learner_is_removed() {
        let voter = json!({ "name": "b", "role": "voter", "ready": true, "max_level": 18 });
        let learner = json!({ "name": "d", "role": "learner", "live": false, "max_level": 18 });
        let expected = "format level 18 is held by b, d. To raise it to 19, which cannot be undone, upgrade b, and \
            remove the stopped learner with \"moim node remove d\"\n";
        assert_eq!(line(&[voter, learner]).as_deref(), Some(expected));
    }

    #[test]
    fn member_that_has_never_started_holds_the_level_but_a_joining_node_does_not() {
        assert!(line(&[json!({ "name": "d", "role": "learner" })]).is_some_and(|line| line.contains("held by d.")));
        assert_eq!(line(&[json!({ "name": "d", "role": "joining" })]), None);
    }
}
