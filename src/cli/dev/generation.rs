//! A generation is a set of `moim dev` nodes that start together. Replacing all nodes starts the next generation.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// Size of each port range (client, admin and peer). Later nodes wrap around and reuse ports.
const PORTS_PER_RANGE: u32 = 99;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// How many replacements preceded this generation.
    replacements: u16,
    pub size: u16,
}

impl Generation {
    pub fn first(size: u16) -> Self {
        Self { replacements: 0, size }
    }

    pub fn previous(self) -> Option<Self> {
        Some(Self { replacements: self.replacements.checked_sub(1)?, ..self })
    }

    pub fn next(self) -> Self {
        Self { replacements: self.replacements.saturating_add(1), ..self }
    }

    /// The numbers in the nodes' names, which count up from 1 across generations.
    pub fn numbers(self) -> RangeInclusive<u32> {
        let before = u32::from(self.replacements) * u32::from(self.size);
        before + 1..=before + u32::from(self.size)
    }
}

pub fn node_name(number: u32) -> String {
    format!("node{number}")
}

/// Returns a node's client, admin and peer ports. `base` is the balancer's port.
pub fn node_ports(base: u16, number: u32) -> [u16; 3] {
    let offset = ((number - 1) % PORTS_PER_RANGE + 1) as u16;
    [0, 100, 200].map(|range| base + range + offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_never_repeat_and_ports_stay_in_their_ranges() {
        assert_eq!(Generation::first(3).next().next().numbers(), 7..=9);
        assert_eq!(node_ports(3000, 99), [3099, 3199, 3299]);
        assert_eq!(node_ports(3000, 100), node_ports(3000, 1));
    }
}
