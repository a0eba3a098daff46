//! Identifies the application that a worker runs. A cluster serves only one, since all workers share clients and rooms.

use serde::{Deserialize, Serialize};

/// How a worker identifies its application. The version and namespaces are left out, because they change in a deploy.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    /// Socket.IO's `path` option, without a trailing slash.
    pub path: Option<String>,
    #[serde(rename = "program")]
    pub name: Option<String>,
}

impl Program {
    /// Returns why this worker must be refused if it conflicts with `other`, the application of `other_worker`. Only
    /// values that both state are compared.
    pub fn conflict_with(&self, other: &Self, other_worker: &str) -> Option<String> {
        let (what, own, other) = [("name", &self.name, &other.name), ("path", &self.path, &other.path)]
            .into_iter()
            .filter_map(|(what, own, other)| Some((what, own.as_ref()?, other.as_ref()?)))
            .find(|(_, own, other)| own != other)?;
        Some(format!(
            "this cluster serves another program: the program of its worker {other_worker:?} has the {what} {other:?}, and this \
             one has {own:?}. Give each program a cluster of its own, or make one Server with namespaces. To change the {what} \
             of a program, stop all of its workers first"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(path: Option<&str>, name: Option<&str>) -> Program {
        Program { path: path.map(str::to_owned), name: name.map(str::to_owned) }
    }

    #[test]
    fn only_values_that_both_workers_state_are_compared() {
        let served = program(Some("/socket.io"), Some("shop"));
        for same in [program(None, None), program(Some("/socket.io"), None), program(None, Some("shop"))] {
            assert_eq!((same.conflict_with(&served, "w"), served.conflict_with(&same, "w")), (None, None));
        }
        let why = |other: Program| other.conflict_with(&served, "w").unwrap();
        assert!(why(program(Some("/staff"), Some("shop"))).contains(r#"path "/socket.io", and this one has "/staff""#));
        assert!(why(program(None, Some("blog"))).contains(r#"name "shop", and this one has "blog""#));
    }
}
