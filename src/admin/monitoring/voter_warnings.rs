//! Warnings about voters that are down while a learner could take their vote.

use super::status_types::NodeStatus;

/// Adds a warning with the replacement command to each voter that is down, as long as a learner is available.
pub fn add_voter_warnings(nodes: &mut [NodeStatus]) {
    // A cluster without a leader refuses the command.
    if !nodes.iter().any(|node| node.leader) {
        return;
    }
    for (voter, command) in plan_replacements(nodes) {
        nodes[voter].warnings.get_or_insert_default().push(format!(
            "this voter is down, and a learner does not vote in its place. Start it again or, if it is gone for good, \
             run \"{command}\""
        ));
    }
}

/// Returns each replaceable voter's index and command. A learner with a voter's name is reserved for that voter.
fn plan_replacements(nodes: &[NodeStatus]) -> Vec<(usize, String)> {
    let is_learner = |node: &&NodeStatus| node.role == "learner";
    let responds_and_is_not_draining = |node: &&NodeStatus| node.draining == Some(false);
    let candidates = || nodes.iter().filter(is_learner).filter(responds_and_is_not_draining);
    let has_unused_name = |new: &&NodeStatus| !nodes.iter().any(|node| node.is_voter() && node.name == new.name);
    let mut spares = candidates().filter(has_unused_name);
    let mut replacements = Vec::new();
    for (index, old) in nodes.iter().enumerate().filter(|(_, node)| node.is_voter() && node.is_down()) {
        if candidates().any(|new| new.name == old.name) {
            replacements.push((index, format!("moim node replace {}", old.name)));
        } else if let Some(new) = spares.next() {
            let by = new.name_or_id(nodes);
            replacements.push((index, format!("moim node replace {} --by {by}", old.name)));
        }
    }
    replacements
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(id: u64, name: &str, role: &'static str) -> NodeStatus {
        NodeStatus { ready: Some(true), draining: Some(false), live: Some(true), ..down(id, name, role) }
    }

    fn down(id: u64, name: &str, role: &'static str) -> NodeStatus {
        let id = id.to_string();
        NodeStatus { id, name: name.to_owned(), role: role.into(), live: Some(false), ..NodeStatus::default() }
    }

    fn commands(nodes: &[NodeStatus]) -> Vec<String> {
        plan_replacements(nodes).into_iter().map(|(_, command)| command).collect()
    }

    #[test]
    fn each_down_voter_gets_its_own_learner_and_prefers_one_of_its_name() {
        let nodes = [down(1, "a", "voter"), down(2, "b", "voter"), up(3, "b", "learner"), up(4, "d", "learner")];
        assert_eq!(commands(&nodes), ["moim node replace a --by d", "moim node replace b"]);
        assert_eq!(commands(&[down(1, "a", "voter"), down(2, "b", "voter"), up(4, "d", "learner")]).len(), 1);
    }

    #[test]
    fn stopped_or_draining_learner_is_not_offered() {
        let draining = NodeStatus { draining: Some(true), ..up(3, "e", "learner") };
        assert!(commands(&[down(1, "a", "voter"), down(2, "d", "learner"), draining]).is_empty());
    }

    #[test]
    fn learner_with_an_ambiguous_name_is_identified_by_id() {
        let nodes = [down(1, "a", "voter"), down(2, "d", "learner"), up(3, "d", "learner")];
        assert_eq!(commands(&nodes), ["moim node replace a --by 3"]);
    }
}
