//! Tests checkpoints that repeatedly empty sled's leaves while reads continue.
//!
//! sled's batches have left empty leaves behind, and later versions fix a deadlock between two batches that merge such
//! leaves. moim therefore writes from one thread, and removes keys one by one. If sled still hangs, the watchdog kills
//! the process, which fails this test.

use std::time::Duration;

use moim_raft::{
    disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint, SledTimeouts},
        kv::Kv,
        snapshot::Snapshots,
    },
    wire::{WireLogId, WireMembership, WireStoredMembership},
};

use crate::{table, temp_directory, test_size::test_size};

/// Number of pairs that each round adds and deletes. They fill a dozen leaves.
const KV_PAIRS_PER_ROUND: u64 = 1500;
const KV_PAIR_LIFETIME_ROUNDS: u64 = 3;

fn churn_key(round: u64, n: u64) -> Vec<u8> {
    // The first number cycles, so that leaves are emptied between the full ones of other rounds.
    [&[table::HISTORY][..], &(round % 7).to_be_bytes(), &round.to_be_bytes(), &n.to_be_bytes()].concat()
}

fn checkpoint_point(kv: &Kv, index: u64) -> AppliedPoint {
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    let applied = Some(WireLogId { index, term: 1, node: 1 });
    AppliedPoint { applied, membership, hash: kv.sum().hash, pairs: kv.sum().pairs }
}

#[test]
fn repeatedly_emptied_sled_leaves_block_neither_writers_nor_readers() {
    let dir = temp_directory::temp_dir();
    let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
    let timeouts = SledTimeouts { read: Duration::from_secs(5), write: Duration::from_secs(20) };
    let (mut checkpoints, LoadedCheckpoint { mut kv, .. }) =
        Checkpoints::open_with_timeouts(&dir.path().join("state"), &snapshots, timeouts).unwrap();
    let mut reads = 0;
    for round in 0..test_size(40, 150) {
        for n in 0..KV_PAIRS_PER_ROUND {
            kv.put(churn_key(round, n).into(), n.to_be_bytes().into());
        }
        if let Some(old) = round.checked_sub(KV_PAIR_LIFETIME_ROUNDS) {
            assert!((0..KV_PAIRS_PER_ROUND).all(|n| kv.delete(&churn_key(old, n))));
        }
        let point = checkpoint_point(&kv, round + 1);
        checkpoints.checkpoint(kv.freeze(), point);
        // Read through the changes while they are being written, as apply and all readers do.
        loop {
            let n = reads % KV_PAIRS_PER_ROUND;
            assert!(kv.has(&churn_key(round, n)));
            assert_eq!(kv.scan_from(&[table::HISTORY], std::ops::Bound::Unbounded).take(300).count(), 300);
            reads += 1;
            assert_eq!(checkpoints.health().failed(), None);
            if !checkpoints.is_busy() {
                break;
            }
        }
        checkpoints.discard(kv.pop_frozen_overlay().unwrap());
    }
    assert_eq!(kv.iter().count() as u64, KV_PAIRS_PER_ROUND * KV_PAIR_LIFETIME_ROUNDS);
}
