//! The ledger records everything that the nodes report, and checks that their states agree with it.
//!
//! An acknowledged write must be on every node exactly once, at the reported position. A refused write must be absent,
//! and one with an unknown outcome may appear at most once. Each proposer's writes must be in order, and no term may
//! have two leaders.

use std::collections::{BTreeMap, BTreeSet};

/// A write's proposer and sequence number.
type WriteId = (String, u64);

#[derive(Default)]
pub struct WriteOutcomeLedger {
    /// Acknowledged writes, with the reported position.
    acked: BTreeMap<WriteId, u64>,
    refused: BTreeSet<WriteId>,
    pub unknown: usize,
    leaders_by_term: BTreeMap<u64, BTreeSet<u64>>,
    /// The index and final message of each node that exited with a fatal error.
    pub fatal: Vec<(usize, String)>,
    /// The nodes that responded to all their callers after a fatal error.
    pub answered_callers: Vec<usize>,
    /// Each node's index with a failpoint that it has reached.
    pub failpoint_hits: Vec<(usize, String)>,
    /// Lines that no run should produce.
    unexpected: Vec<String>,
}

impl WriteOutcomeLedger {
    /// Records an event of node `i`, such as `ack PROPOSER N POSITION`, `refused PROPOSER N` or `term TERM LEADER`.
    pub fn record(&mut self, i: usize, line: &str) {
        let mut words = line.splitn(4, ' ');
        let event = words.next().unwrap_or_default();
        let subject = words.next().unwrap_or_default();
        let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        match (event, &numbers[..]) {
            ("ack", [n, position]) => {
                if self.acked.insert((subject.to_owned(), *n), *position).is_some() {
                    self.unexpected.push(format!("node {i}, twice: {line}"));
                }
            }
            ("refused", [n]) => _ = self.refused.insert((subject.to_owned(), *n)),
            ("unknown", [_]) => self.unknown += 1,
            ("term", [leader]) => {
                let term = subject.parse().unwrap();
                self.leaders_by_term.entry(term).or_default().insert(*leader);
            }
            ("fatal", _) => self.fatal.push((i, line.to_owned())),
            ("hit", _) => self.failpoint_hits.push((i, subject.to_owned())),
            ("answered", _) => self.answered_callers.push(i),
            _ => self.unexpected.push(format!("node {i}: {line}")),
        }
    }

    pub fn ack_count(&self) -> usize {
        self.acked.len()
    }

    pub fn term_count(&self) -> usize {
        self.leaders_by_term.len()
    }

    /// Lists the contradictions between the reports and `dump`, a node's stored writes as lines of
    /// `PROPOSER POSITION N`.
    pub fn violations(&self, dump: &str) -> Vec<String> {
        let mut violations = self.unexpected.clone();
        let contested_terms = self.leaders_by_term.iter().filter(|(_, leaders)| leaders.len() > 1);
        violations.extend(contested_terms.map(|(term, leaders)| format!("term {term} had the leaders {leaders:?}")));

        let mut stored: BTreeMap<WriteId, u64> = BTreeMap::new();
        let mut last_n_by_proposer: BTreeMap<String, u64> = BTreeMap::new();
        for line in dump.lines() {
            let mut words = line.split(' ');
            let Some(proposer) = words.next() else { continue };
            let Some(Ok(position)) = words.next().map(str::parse::<u64>) else { continue };
            let Some(Ok(n)) = words.next().map(str::parse::<u64>) else { continue };
            if let Some(earlier_position) = stored.insert((proposer.to_owned(), n), position) {
                violations.push(format!("{proposer} {n} is there twice, at {earlier_position} and {position}"));
            }
            let previous_n = last_n_by_proposer.insert(proposer.to_owned(), n);
            if previous_n.is_some_and(|previous_n| previous_n > n) {
                violations.push(format!("{proposer} {n} comes after a later one"));
            }
        }

        for ((proposer, n), position) in &self.acked {
            match stored.get(&(proposer.clone(), *n)) {
                None => violations.push(format!("{proposer} {n}, acknowledged at {position}, is lost")),
                Some(at) if at != position => {
                    violations.push(format!("{proposer} {n}, acknowledged at {position}, is at {at}"))
                }
                Some(_) => {}
            }
        }
        let refused_but_stored = self.refused.iter().filter(|write| stored.contains_key(write));
        violations.extend(refused_but_stored.map(|(proposer, n)| format!("{proposer} {n} was refused and is there")));
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger_from_lines(lines: &[&str]) -> WriteOutcomeLedger {
        let mut ledger = WriteOutcomeLedger::default();
        lines.iter().for_each(|line| ledger.record(0, line));
        ledger
    }

    #[test]
    fn a_state_that_matches_the_reports_has_no_violations() {
        let ledger = ledger_from_lines(&["term 3 77", "ack a 0 10", "unknown a 1", "refused a 2", "ack a 3 12"]);
        assert!(ledger.violations("a 10 0\na 12 3\n").is_empty());
        assert!(ledger.violations("a 10 0\na 11 1\na 12 3\nb 13 0\n").is_empty(), "unknown writes may be stored");
        assert_eq!((ledger.ack_count(), ledger.unknown, ledger.term_count()), (2, 1, 1));
    }

    #[test]
    fn the_ledger_finds_each_kind_of_violation() {
        let reported = ledger_from_lines(&["ack a 0 10", "refused a 1", "ack a 2 12"]);
        for (dump, what) in [
            ("a 10 0\n", "lost"),
            ("a 10 0\na 12 2\na 13 2\n", "twice"),
            ("a 10 0\na 13 2\n", "is at 13"),
            ("a 10 0\na 11 1\na 12 2\n", "was refused"),
            ("a 12 2\na 10 0\n", "after a later one"),
        ] {
            let violations = reported.violations(dump);
            assert!(violations.iter().any(|violation| violation.contains(what)), "{what}: {violations:?}");
        }
        assert!(!ledger_from_lines(&["term 3 77", "term 3 78"]).violations("").is_empty(), "two leaders");
        assert!(!ledger_from_lines(&["trouble a 3 why"]).violations("").is_empty(), "an unexpected line");
    }
}
