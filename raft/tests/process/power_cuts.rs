//! Tests power cuts: a node's acknowledged writes must be on its disk, not just in the page cache.
//!
//! Each node has its own file system, in an image mounted through a loop device. The test stops the node while it
//! writes, copies the image, and restarts the node on the copy. Whatever had not reached the image is lost, as in a
//! power cut.
//!
//! The tests need root and loop devices. `scripts/power-cut.sh` runs them with more cuts.

use std::time::Duration;

use tempfile::TempDir;
use tokio::time::sleep;

use crate::{
    fault_proxy::LinkMode,
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    seeded_rng::FaultRng,
    signals::Signal,
    temp_directory,
    test_file_systems::{self, DiskImage},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount, loop-device, mkfs.ext4"]
async fn acknowledged_writes_survive_power_cuts() {
    cut_power_repeatedly("ext4", total_cuts() - cuts_on_xfs()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount, loop-device, mkfs.xfs"]
async fn acknowledged_writes_survive_power_cuts_on_xfs() {
    cut_power_repeatedly("xfs", cuts_on_xfs()).await;
}

fn cuts_on_xfs() -> usize {
    total_cuts() / 3
}

fn total_cuts() -> usize {
    std::env::var("MOIM_TEST_POWER_CUTS").map_or(6, |text| text.parse().expect("a number"))
}

async fn cut_power_repeatedly(fs_type: &'static str, cuts: usize) {
    let mut seed = std::env::var("MOIM_TEST_POWER_SEED").map_or(1, |text| text.parse().expect("a number"));
    let mut left = cuts;
    while left > 0 {
        eprintln!("{fs_type}: MOIM_TEST_POWER_SEED={seed}, {left} cuts to come");
        // Start a new cluster now and then, because histories are never trimmed.
        let batch = left.min(30);
        let mut run = PowerCutRun::new(fs_type, seed).await;
        for scope in [PowerCutScope::One, PowerCutScope::Two, PowerCutScope::All].into_iter().cycle().take(batch) {
            run.cut_power_and_recover(scope).await;
        }
        run.fleet.close().await;
        left -= batch;
        seed += 1;
    }
}

/// How many of the three nodes lose power.
#[derive(Clone, Copy, Debug)]
enum PowerCutScope {
    One,
    Two,
    All,
}

struct PowerCutRun {
    fleet: ProcessFleet,
    /// Declared after `fleet`, so that the disks are unmounted after the nodes exit.
    disks: Vec<Option<DiskImage>>,
    random: FaultRng,
    _dir: TempDir,
}

impl PowerCutRun {
    async fn new(fs_type: &'static str, seed: u64) -> Self {
        let dir = temp_directory::temp_dir();
        let disks: Vec<DiskImage> =
            (0..3).map(|i| DiskImage::new(dir.path(), &format!("n{i}"), fs_type).unwrap()).collect();
        let data = disks.iter().map(|disk| disk.mount.path.join("data")).collect();
        let load = WriteLoadOptions { proposers: 4, pause_ms: 30, ..WriteLoadOptions::default() };
        let options = FleetOptions { load, snapshot_every: 100, data_dirs: Some(data), ..FleetOptions::default() };
        let disks = disks.into_iter().map(Some).collect();
        Self { fleet: ProcessFleet::new(options).await, disks, random: FaultRng::new(seed), _dir: dir }
    }

    /// Cuts the power of some nodes in such a way that the last acknowledged writes exist only on their disks.
    async fn cut_power_and_recover(&mut self, cut: PowerCutScope) {
        self.fleet.start_all_loads().await;
        let leader = self.fleet.leader().await;
        let first = self.random.below(3) as usize;
        let second = (first + 1) % 3;
        let third = (first + 2) % 3;
        let transfers_leadership = self.random.below(3) == 0;
        if transfers_leadership {
            self.fleet.node(leader).send("transfer").await;
        }
        let acks_before = self.fleet.ack_count();
        let victims = match cut {
            PowerCutScope::One => vec![first],
            PowerCutScope::Two => vec![first, second],
            PowerCutScope::All => vec![first, second, third],
        };
        if !victims.contains(&third) {
            // Isolate the third node, so that the next writes reach only the first two.
            self.fleet.links().set_all_of(third, LinkMode::Hold);
        }
        let acks = self.random.between(50, 150) as usize;
        self.fleet.wait_for_acks(acks).await;
        sleep(Duration::from_millis(self.random.below(200))).await;

        self.cut_power(&victims).await;

        // The second node has the last writes too. Keep it down, so that they must come from the victim's disk.
        if let PowerCutScope::One = cut {
            self.fleet.kill(second).await;
        }
        self.fleet.links().heal();
        for i in &victims {
            let started = self.fleet.start_node(*i).await;
            started.unwrap_or_else(|why| panic!("{cut:?}: node {i} does not start after a power cut: {why}"));
        }
        self.fleet.wait_started().await;
        self.fleet.stop_all_loads().await;
        self.fleet.assert_converged().await;
        let acked = self.fleet.ack_count() - acks_before;
        eprintln!("{cut:?} of {victims:?}: {acked} acknowledged since the last one, all there");
        if let PowerCutScope::One = cut {
            self.fleet.start_node(second).await.expect("its disk is intact");
            self.fleet.wait_started().await;
        }
    }

    /// Freezes all victims at once, then kills them and replaces each disk with what had reached it.
    async fn cut_power(&mut self, victims: &[usize]) {
        victims.iter().for_each(|i| self.fleet.node(*i).signal(Signal::STOP));
        let images: Vec<test_file_systems::PowerCutImage> =
            victims.iter().map(|i| self.disks[*i].as_ref().unwrap().cut_power()).collect();
        for (i, image) in victims.iter().zip(images) {
            self.fleet.kill(*i).await;
            let disk = self.disks[*i].take().unwrap().remount_from(image);
            self.fleet.data_dirs[*i] = disk.mount.path.join("data");
            self.disks[*i] = Some(disk);
        }
    }
}
