//! Tests that no pair changes when sled is reopened or rewritten while checkpoints and reads continue. An in-memory map
//! serves as the model.

use std::{collections::BTreeMap, fs, path::Path};

use moim_raft::{
    disk::{
        checkpoint::{AppliedPoint, Checkpoints},
        kv::Kv,
        snapshot::Snapshots,
    },
    wire::{WireMembership, WireStoredMembership},
};

use crate::{table, temp_directory};

const KEYS: u32 = 2003;
/// Coprime with `KEYS`, so that successive changes jump around the key space and reach every key.
const KEY_STRIDE: u32 = 997;

struct ModelledState {
    checkpoints: Checkpoints,
    kv: Kv,
    model: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ModelledState {
    fn open(dir: &Path, model: BTreeMap<Vec<u8>, Vec<u8>>) -> Self {
        let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
        let (checkpoints, loaded) = Checkpoints::open(&dir.join("state"), &snapshots).unwrap();
        Self { checkpoints, kv: loaded.kv, model }
    }

    /// Makes the next `count` changes, and writes a checkpoint. Every fifth deletes its key, and the others put 16 KiB.
    async fn change_keys_and_checkpoint(&mut self, round: u32, count: u32) {
        for n in round * count..(round + 1) * count {
            let key = [&[table::HISTORY][..], &(n * KEY_STRIDE % KEYS).to_be_bytes()].concat();
            if n % 5 == 0 {
                assert_eq!(self.kv.delete(&key), self.model.remove(&key).is_some());
            } else {
                let value = n.to_be_bytes().repeat(4096);
                self.kv.put(key.clone().into(), value.clone().into());
                self.model.insert(key, value);
            }
        }
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        let point = AppliedPoint { applied: None, membership, hash: self.kv.sum().hash, pairs: self.kv.sum().pairs };
        self.checkpoints.checkpoint(self.kv.freeze(), point);
        self.checkpoints.wait_idle().await.unwrap();
        self.kv.pop_frozen_overlay();
    }

    fn assert_matches_model(&self) {
        assert!(self.kv.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).eq(self.model.clone()));
    }

    fn assert_switched_directory_and_survives_restart(self, dir: &Path) {
        drop((self.checkpoints, self.kv));
        assert!(!dir.join("state/1").exists(), "sled must have moved on from its first directory");
        assert_eq!(fs::read_dir(dir.join("state")).unwrap().count(), 3, "CURRENT, size and one directory");
        Self::open(dir, self.model).assert_matches_model();
    }
}

#[tokio::test]
async fn sled_is_reopened_after_many_changes_and_keeps_its_pairs() {
    let dir = temp_directory::temp_dir();
    let mut state = ModelledState::open(dir.path(), BTreeMap::new());
    // These rounds put over 200 MiB in total, which is enough to make sled due for reopening.
    for round in 0..9 {
        state.change_keys_and_checkpoint(round, 1900).await;
        state.assert_matches_model();
    }
    state.assert_switched_directory_and_survives_restart(dir.path());
}

#[tokio::test]
async fn a_rewrite_has_the_changes_that_were_made_meanwhile() {
    let dir = temp_directory::temp_dir();
    let mut state = ModelledState::open(dir.path(), BTreeMap::new());
    state.change_keys_and_checkpoint(0, KEYS).await;
    let rewrite = state.checkpoints.rewrite();
    let rounds_with_new_values = 500..512;
    let changes_per_round = 7;
    for round in rounds_with_new_values {
        state.change_keys_and_checkpoint(round, changes_per_round).await;
    }
    rewrite.await.unwrap().unwrap();
    state.assert_matches_model();
    state.assert_switched_directory_and_survives_restart(dir.path());
}
