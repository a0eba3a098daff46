//! Lists known pitfalls of replicated stores, each with moim's solution and the tests that prove it.
//!
//! Most come from the issue trackers and guides of openraft, sled and etcd. Only pitfalls with a test are listed. The
//! tests below the list check that every named test exists, and cover the few pitfalls that no other file does.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::harness::{InProcessCluster, publish_command};

struct ReplicationPitfall {
    problem: &'static str,
    solution: &'static str,
    /// Each test's file, relative to `raft`, and its name.
    tests: &'static [(&'static str, &'static str)],
}

const REPLICATION_PITFALLS: &[ReplicationPitfall] = &[
    ReplicationPitfall {
        problem: "a database's flush is not durable",
        solution: "log, vote and snapshot files are the primary data; sled is derived, verified by a hash, and rebuilt",
        tests: &[
            ("tests/cluster/store_guarantees.rs", "the_state_survives_a_full_restart_and_nothing_is_played_again"),
            ("tests/log/writes.rs", "a_killed_process_loses_nothing_acknowledged"),
            ("tests/process/power_cuts.rs", "acknowledged_writes_survive_power_cuts"),
        ],
    },
    ReplicationPitfall {
        problem: "a vote is not synced, or reordered with entries",
        solution: "votes are records in the same stream as entries; one flusher, callbacks in order",
        tests: &[
            ("tests/log/writes.rs", "appends_queued_during_a_sync_are_batched_and_complete_in_order"),
            ("tests/log/damage.rs", "the_log_is_complete_after_a_close_and_after_a_kill"),
            ("tests/state/openraft_suite.rs", "openrafts_suite_passes"),
            ("tests/process/failpoint_crashes.rs", "a_node_that_is_killed_at_a_failpoint_loses_nothing"),
            ("tests/process/power_cuts.rs", "acknowledged_writes_survive_power_cuts"),
        ],
    },
    ReplicationPitfall {
        problem: "responses that take longer than the heartbeat interval do not count for the quorum",
        solution: "the heartbeat interval and the timeout for heartbeat responses are separate",
        tests: &[("tests/cluster/election.rs", "nodes_with_high_latency_keep_their_leader_while_idle")],
    },
    ReplicationPitfall {
        problem: "a leader that has lost its quorum keeps a majority from electing",
        solution: "such a leader pauses its heartbeats periodically",
        tests: &[("tests/cluster/election.rs", "a_leader_without_a_quorum_does_not_keep_a_majority_from_electing")],
    },
    ReplicationPitfall {
        problem: "an entry waits for the response to the last commit",
        solution: "the leader sends a new commit index without waiting for a response",
        tests: &[("tests/net/peer_connections.rs", "entries_do_not_wait_for_the_response_to_a_commit_index")],
    },
    ReplicationPitfall {
        problem: "a response channel that is kept but never used leaves its caller waiting forever",
        solution: "a ticket that is dropped without an outcome reports `unavailable`",
        tests: &[
            ("src/propose/tests.rs", "every_ticket_is_resolved_whatever_ends_the_wait"),
            ("tests/cluster/store_guarantees.rs", "a_ticket_completes_once_when_its_command_is_played"),
            ("tests/cluster/store_guarantees.rs", "a_node_closes_although_nobody_reads_its_feed"),
        ],
    },
    ReplicationPitfall {
        problem: "a restarted node serves an older state than before",
        solution: "the node starts its incarnation only after a linearizable read",
        tests: &[
            ("tests/cluster/store_guarantees.rs", "writes_continue_without_one_node_and_it_catches_up"),
            ("tests/cluster/membership_changes.rs", "a_restarted_node_serves_nothing_older_than_it_served_before"),
        ],
    },
    ReplicationPitfall {
        problem: "a leader that restarts keeps leading without an election",
        solution: "openraft's leader restore is off",
        tests: &[("tests/cluster/replication_pitfalls.rs", "a_leader_that_restarts_is_elected_again")],
    },
    ReplicationPitfall {
        problem: "a wiped disk comes back under its old id",
        solution: "the id is created with the directory; a marker beside it tells an emptied directory from a new one",
        tests: &[
            ("tests/net/cluster_formation.rs", "a_single_node_that_lost_its_data_directory_is_refused_with_advice"),
            (
                "tests/net/cluster_formation.rs",
                "nodes_that_lost_their_data_directories_form_no_cluster_but_may_join_one",
            ),
            ("src/disk/identity/tests.rs", "a_damaged_identity_is_refused_not_replaced"),
            (
                "tests/cluster/membership_changes.rs",
                "a_wiped_node_joins_as_a_learner_with_a_new_id_and_replaces_its_old_id",
            ),
        ],
    },
    ReplicationPitfall {
        problem: "a node id is used again",
        solution: "the row of a removed node stays, and no node can start under its id",
        tests: &[
            ("tests/cluster/store_guarantees.rs", "a_removed_node_reports_it_and_proposes_nothing_more"),
            ("tests/state/golden_scripts.rs", "commands_match_the_golden_scripts"),
            (
                "tests/cluster/membership_changes.rs",
                "the_old_directory_of_a_removed_node_is_refused_and_an_empty_one_is_a_new_node",
            ),
        ],
    },
    ReplicationPitfall {
        problem: "a cluster is initialised twice, or differently by two nodes",
        solution: "forming is a two-phase commit of the expected nodes, each step on disk before it is announced",
        tests: &[
            ("tests/net/cluster_formation.rs", "three_nodes_form_one_cluster_in_every_order_of_starts"),
            ("tests/net/cluster_formation.rs", "two_founders_that_share_only_one_member_make_one_cluster"),
            ("tests/net/cluster_formation.rs", "random_restarts_while_forming_make_one_cluster"),
        ],
    },
    ReplicationPitfall {
        problem: "an address leads to the wrong node, or back to the dialer",
        solution: "the handshake carries both ids and the cluster, checked at both ends",
        tests: &[
            ("tests/net/peer_connections.rs", "a_dialer_detects_another_node_at_the_expected_address"),
            ("tests/net/peer_connections.rs", "a_node_is_never_its_own_peer"),
            ("tests/net/peer_connections.rs", "a_foreign_cluster_is_refused_in_both_directions_with_both_names"),
            ("tests/cluster/membership_changes.rs", "nodes_with_swapped_ports_replicate_nothing_and_report_it"),
            ("tests/net/peer_connections.rs", "a_refused_dialer_backs_off_and_keeps_retrying"),
        ],
    },
    ReplicationPitfall {
        problem: "changing a member's address in place splits the quorum",
        solution: "each node announces its own address, one at a time; every connection checks which node it reached",
        tests: &[
            ("tests/cluster/membership_changes.rs", "a_restarted_nodes_new_name_or_address_is_recorded"),
            ("tests/cluster/membership_changes.rs", "nodes_with_swapped_ports_replicate_nothing_and_report_it"),
            ("tests/cluster/replication_pitfalls.rs", "dangerous_openraft_features_are_not_used"),
        ],
    },
    ReplicationPitfall {
        problem: "two changes of the cluster at once leave its configuration half changed",
        solution: "changes are made one at a time, each with its steps in order",
        tests: &[
            ("tests/cluster/membership_changes.rs", "concurrent_removals_are_serialized"),
            (
                "src/cluster/members/tests.rs",
                "a_change_whose_leader_stopped_between_the_two_steps_is_finished_by_the_next",
            ),
            (
                "src/cluster/members/tests.rs",
                "a_removal_whose_leader_stopped_after_its_first_step_is_finished_by_the_next",
            ),
        ],
    },
    ReplicationPitfall {
        problem: "a learner that is promoted too early stalls every commit",
        solution: "a learner is promoted only after it was near the end of the log for a while",
        tests: &[(
            "tests/cluster/membership_changes.rs",
            "a_lagging_learner_is_promoted_only_after_it_has_kept_up_for_a_while",
        )],
    },
    ReplicationPitfall {
        problem: "a removed node keeps standing for election",
        solution: "pre-vote, and the handshake notifies the node of its removal",
        tests: &[(
            "tests/cluster/membership_changes.rs",
            "a_node_that_was_removed_while_it_was_cut_off_changes_no_term_when_it_is_back",
        )],
    },
    ReplicationPitfall {
        problem: "the log is purged past a slow follower, which is sent one snapshot after the other",
        solution: "the log keeps one snapshot interval of entries behind a snapshot",
        tests: &[
            (
                "tests/cluster/store_guarantees.rs",
                "a_node_that_was_away_for_longer_than_the_log_reaches_back_gets_a_snapshot",
            ),
            ("tests/net/replication.rs", "rafts_elect_replicate_transfer_leadership_and_send_a_snapshot"),
            (
                "tests/cluster/log_retention.rs",
                "a_slow_install_under_load_is_one_snapshot_and_the_rest_comes_from_the_log",
            ),
        ],
    },
    ReplicationPitfall {
        problem: "a snapshot is only partly installed",
        solution: "a file is accepted whole or not at all; a new directory is used only once `CURRENT` points to it",
        tests: &[
            ("src/net/replication/snapshot_transfer.rs", "only_a_complete_and_intact_file_is_accepted"),
            ("tests/net/peer_connections.rs", "a_cancelled_snapshot_is_not_installed_and_the_next_one_replaces_it"),
            ("src/disk/snapshot.rs", "a_damaged_or_cut_snapshot_is_refused"),
            ("tests/state/golden_scripts.rs", "snapshots_match_the_golden_scripts"),
            ("tests/process/large_snapshots.rs", "a_receiver_killed_mid_transfer_installs_no_partial_snapshot"),
            ("tests/process/large_snapshots.rs", "a_sender_killed_mid_transfer_is_replaced_by_another"),
            ("tests/process/failpoint_crashes.rs", "a_node_that_is_killed_at_a_failpoint_loses_nothing"),
        ],
    },
    ReplicationPitfall {
        problem: "a snapshot that is damaged, or too old for the log, is sent forever",
        solution: "a refused file is checked and rewritten; startup ensures that a snapshot covers the purged log",
        tests: &[
            ("tests/cluster/snapshot_damage.rs", "a_leader_rewrites_its_damaged_snapshot_for_a_node_that_needs_it"),
            (
                "tests/cluster/snapshot_damage.rs",
                "a_start_writes_a_snapshot_if_the_log_begins_after_the_newest_readable_one",
            ),
            ("tests/cluster/snapshot_damage.rs", "a_start_writes_a_snapshot_if_the_checkpoint_is_ahead_of_the_log"),
        ],
    },
    ReplicationPitfall {
        problem: "the newest snapshot is damaged, and the log does not continue from the one before it",
        solution: "the log reaches back to the older of two snapshots; a damaged one moves aside",
        tests: &[(
            "tests/cluster/snapshot_damage.rs",
            "a_start_without_checkpoint_and_newest_snapshot_falls_back_to_the_previous_one",
        )],
    },
    ReplicationPitfall {
        problem: "a snapshot transfer holds up heartbeats and commits",
        solution: "snapshots have their own lane with limited bandwidth, and their files have their own threads",
        tests: &[
            ("tests/process/large_snapshots.rs", "a_large_snapshot_is_streamed_and_disturbs_no_elections_or_commits"),
            ("tests/net/snapshot_transfer.rs", "a_large_snapshot_stays_out_of_memory_and_out_of_the_way_of_heartbeats"),
        ],
    },
    ReplicationPitfall {
        problem: "a large snapshot is held entirely in memory",
        solution: "it is a file that is read and written in parts, and sled is reopened while it is being filled",
        tests: &[
            ("tests/state/snapshot_memory_use.rs", "a_large_snapshot_is_built_and_installed_in_a_fraction_of_its_size"),
            ("tests/process/large_snapshots.rs", "a_large_snapshot_is_streamed_and_disturbs_no_elections_or_commits"),
        ],
    },
    ReplicationPitfall {
        problem: "sled's batches deadlock",
        solution: "one thread writes, keys are removed one by one, and a watchdog exits the process if sled hangs",
        tests: &[
            ("tests/state/sled_leaf_churn.rs", "repeatedly_emptied_sled_leaves_block_neither_writers_nor_readers"),
            ("src/disk/checkpoint/sled_watchdog.rs", "a_call_is_stuck_when_it_makes_no_progress_within_the_limit"),
        ],
    },
    ReplicationPitfall {
        problem: "three checkpoints at once hold up all commits",
        solution: "apply continues in memory while a checkpoint is written; snapshots are staggered",
        tests: &[
            ("tests/process/disk_faults.rs", "three_concurrent_checkpoints_block_no_commit"),
            ("src/cluster/log_retention/policy.rs", "snapshots_of_nodes_are_staggered"),
        ],
    },
    ReplicationPitfall {
        problem: "sled panics on its own files, or hides their damage",
        solution: "panics at opening are caught, the hash of all pairs is verified, and damaged files are rebuilt",
        tests: &[
            ("tests/cluster/store_guarantees.rs", "the_state_survives_a_full_restart_and_nothing_is_played_again"),
            ("tests/state/model.rs", "random_histories_agree_with_a_naive_model_whatever_happens_to_the_disk"),
            ("tests/state/sled_file_damage.rs", "the_state_is_recovered_after_any_damage_to_any_checkpoint_file"),
        ],
    },
    ReplicationPitfall {
        problem: "the disk is full",
        solution: "the first failed write is fatal, and nothing after it is acknowledged; only a snapshot can wait",
        tests: &[
            ("tests/log/writes.rs", "a_full_disk_stops_the_log_and_loses_nothing_acknowledged"),
            ("tests/process/disk_faults.rs", "a_node_with_a_full_disk_exits_and_catches_up_once_there_is_space"),
            (
                "tests/process/disk_faults.rs",
                "a_leader_whose_disk_fills_up_transfers_leadership_and_recovers_once_there_is_space",
            ),
            ("tests/process/disk_faults.rs", "a_snapshot_on_a_full_disk_stops_no_node_and_leaves_no_file"),
            ("tests/cluster/full_disk.rs", "a_node_without_space_for_a_snapshot_continues_and_writes_it_later"),
            ("../tests/program/full_disk.rs", "full_disk_makes_a_node_unready_until_space_is_freed"),
        ],
    },
    ReplicationPitfall {
        problem: "a failed fsync is retried, and succeeds",
        solution: "the first failure is final for all writes that wait and all later ones",
        tests: &[
            ("tests/log/writes.rs", "first_failed_sync_fails_all_pending_and_later_writes"),
            ("tests/process/disk_faults.rs", "a_failed_write_or_sync_ends_the_node_and_loses_nothing"),
        ],
    },
    ReplicationPitfall {
        problem: "a read by lease is stale after a pause or a jump of the clock",
        solution: "reads use the read index, and never a lease",
        tests: &[
            ("tests/cluster/replication_pitfalls.rs", "dangerous_openraft_features_are_not_used"),
            ("tests/cluster/store_guarantees.rs", "a_node_without_a_quorum_acknowledges_and_confirms_nothing"),
            ("tests/process/harness_self_tests.rs", "a_leader_that_was_paused_serves_no_stale_read"),
        ],
    },
    ReplicationPitfall {
        problem: "a leader without a quorum still calls itself leader",
        solution: "proposals are refused immediately once no quorum has responded for too long",
        tests: &[
            ("tests/cluster/store_guarantees.rs", "a_node_without_a_quorum_acknowledges_and_confirms_nothing"),
            (
                "tests/cluster/partition.rs",
                "a_partitioned_leader_gets_a_new_incarnation_and_its_queued_commands_have_no_effect",
            ),
        ],
    },
    ReplicationPitfall {
        problem: "the outcome is unknown after a timeout or a change of leader",
        solution: "batches carry incarnation and sequence, messages a `mid`, so a retry is idempotent",
        tests: &[
            (
                "tests/cluster/store_guarantees.rs",
                "each_of_2000_proposals_takes_effect_once_and_in_order_over_two_leader_changes",
            ),
            ("tests/state/invariants/batch_fencing.rs", "a_batch_takes_effect_once_and_in_sequence"),
            ("tests/state/invariants/idempotent_publish.rs", "a_publish_with_the_same_mid_is_idempotent"),
        ],
    },
    ReplicationPitfall {
        problem: "a refusal does not name the leader",
        solution: "the batch waits, and is sent to the next leader",
        tests: &[
            (
                "tests/cluster/store_guarantees.rs",
                "each_of_2000_proposals_takes_effect_once_and_in_order_over_two_leader_changes",
            ),
            ("tests/cluster/membership_changes.rs", "removing_the_leader_transfers_leadership_first"),
        ],
    },
    ReplicationPitfall {
        problem: "a held borrow of openraft's metrics blocks Raft",
        solution: "they are copied where they are read",
        tests: &[("tests/cluster/replication_pitfalls.rs", "borrowed_metrics_are_released_in_the_same_statement")],
    },
    ReplicationPitfall {
        problem: "a node keeps serving reads after Raft has stopped permanently",
        solution: "`Store::wait_for_fatal_error` returns the reason, and the process exits",
        tests: &[
            ("tests/cluster/mixed_versions.rs", "a_node_that_applies_an_unknown_command_stops_with_an_explanation"),
            ("tests/log/entry_cache.rs", "a_stored_entry_that_is_not_what_was_written_is_fatal"),
        ],
    },
    ReplicationPitfall {
        problem: "replication is bounded in entries and not in bytes",
        solution: "bounds in bytes on commands, batches, reads of the log and frames",
        tests: &[
            ("tests/net/peer_connections.rs", "entries_over_the_byte_limit_are_sent_in_several_requests"),
            ("tests/net/peer_connections.rs", "a_4_gib_frame_length_is_refused_before_and_after_the_handshake"),
            ("src/propose/tests.rs", "a_batch_is_bounded_by_commands_and_by_bytes"),
            ("tests/log/writes.rs", "one_read_is_bounded_in_bytes_but_never_empty"),
        ],
    },
    ReplicationPitfall {
        problem: "the sessions and rooms of a dead node stay forever",
        solution: "one write detaches all of a dead node's sessions; they expire, and old rooms are swept",
        tests: &[
            (
                "tests/state/invariants/sessions.rs",
                "a_node_start_or_failure_detaches_its_sessions_without_rewriting_them",
            ),
            ("tests/state/invariants/sessions.rs", "expire_needs_the_generation_and_a_session_without_a_transport"),
            ("tests/cluster/store_guarantees.rs", "the_leader_sweeps_rooms_that_everybody_left"),
        ],
    },
    ReplicationPitfall {
        problem: "bytes of another version decode without an error into something else",
        solution: "envelopes with format, kind, length and checksum; append-only enums; permanent golden files",
        tests: &[
            ("src/golden.rs", "a_forgotten_variant_is_noticed"),
            ("src/golden/storage_samples.rs", "commands_match_golden_files"),
            ("src/golden/peer_message_samples.rs", "call_requests_match_golden_files"),
            ("src/golden/peer_message_samples.rs", "call_responses_match_golden_files"),
            (
                "tests/cluster/data_directory_golden.rs",
                "the_data_directory_of_the_first_version_opens_with_its_contents",
            ),
            ("tests/log/golden.rs", "the_log_of_format_1_opens"),
        ],
    },
    ReplicationPitfall {
        problem: "an older node skips a command that it does not know",
        solution: "levels: a command is proposed only when all nodes know it; a node that finds an unknown one stops",
        tests: &[
            (
                "tests/cluster/mixed_versions.rs",
                "a_rolling_upgrade_ends_at_the_higher_level_and_an_old_node_stays_out_of_it",
            ),
            ("tests/cluster/mixed_versions.rs", "a_learner_of_an_older_version_holds_the_cluster_level_back"),
        ],
    },
    ReplicationPitfall {
        problem: "states differ, and nobody notices",
        solution: "nodes compare their hashes; the one that the majority contradicts is not ready and does not lead",
        tests: &[("tests/cluster/divergence.rs", "a_diverged_node_is_reported_by_all_and_does_not_lead")],
    },
];

fn crate_directory() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn every_pitfall_names_tests_that_exist() {
    let mut seen = BTreeSet::new();
    for ReplicationPitfall { problem, solution, tests } in REPLICATION_PITFALLS {
        assert!(seen.insert(problem), "listed twice: {problem}");
        assert!(!solution.is_empty() && !tests.is_empty(), "{problem}");
        for (file, name) in *tests {
            let source = fs::read_to_string(crate_directory().join(file)).unwrap_or_else(|e| panic!("{file}: {e}"));
            assert!(has_test_function(&source, name), "\"{problem}\" names {name}, which is not a test in {file}");
        }
    }
}

fn has_test_function(source: &str, name: &str) -> bool {
    let lines: Vec<&str> = source.lines().map(str::trim_start).collect();
    let signature = format!("fn {name}(");
    let is_signature = |line: &&str| line.strip_prefix("async ").unwrap_or(line).starts_with(&signature);
    let Some(index) = lines.iter().position(is_signature) else { return false };
    let lines_above = lines[..index].iter().rev();
    let mut attributes = lines_above.take_while(|line| line.starts_with('#') || line.starts_with("//"));
    attributes.any(|line| line.starts_with("#[test") || line.starts_with("#[tokio::test"))
}

#[test]
fn only_functions_with_a_test_attribute_count_as_tests() {
    let source = "#[test]\nfn one() {}\n\nfn two() {}\n\n#[tokio::test]\n#[ignore]\nasync fn three() {}\n";
    assert!(has_test_function(source, "one"));
    assert!(has_test_function(source, "three"));
    assert!(!has_test_function(source, "two"), "it has no attribute");
    assert!(!has_test_function(source, "on"), "it is only a prefix of a name");
    assert!(!has_test_function(source, "four"), "it does not exist");
}

fn sources_without_comments() -> Vec<(PathBuf, String)> {
    fn collect_files_below(directory: &Path, paths: &mut Vec<PathBuf>) {
        for path in fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()) {
            if path.is_dir() { collect_files_below(&path, paths) } else { paths.push(path) }
        }
    }
    let mut files = Vec::new();
    collect_files_below(&crate_directory().join("src"), &mut files);
    let read_code = |path: &Path| {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        lines.collect::<Vec<_>>().join("\n")
    };
    files.into_iter().map(|path| (path.clone(), read_code(&path))).collect()
}

#[test]
fn dangerous_openraft_features_are_not_used() {
    let files_using = |word| {
        sources_without_comments().into_iter().filter(move |(_, code)| code.contains(word)).map(|(path, _)| path)
    };
    // These names would enable reads that trust a clock, or accept a log that may have lost entries.
    for word in ["LeaseRead", "allow_next_revert", "allow_log_reversion: Some"] {
        let paths: Vec<PathBuf> = files_using(word).collect();
        assert!(paths.is_empty(), "{word} in {paths:?}");
    }
    // `SetNodes` changes an address in place. Only `members.rs` may use it, once the node has proved its new address.
    assert!(files_using("SetNodes").eq([crate_directory().join("src/cluster/members.rs")]));
}

#[test]
fn borrowed_metrics_are_released_in_the_same_statement() {
    let mut borrowed = 0;
    for (path, code) in sources_without_comments() {
        for line in code.lines().filter(|line| line.contains("borrow_watched()")) {
            borrowed += 1;
            let keeps_the_guard = line.trim_end().ends_with("borrow_watched();");
            assert!(!keeps_the_guard, "a guard in a variable blocks Raft: {}: {line}", path.display());
        }
    }
    assert!(borrowed > 0, "openraft has renamed borrow_watched");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_is_elected_again() {
    // A single node, because others would elect a new leader meanwhile.
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("client").await;
    for n in 0..3 {
        let term = c.store(0).status().term;
        c.stop_node(0).await;
        c.reopen_node(0).await;
        c.wait_started().await;
        assert!(c.store(0).status().term > term, "an election raises the term");
        c.node(0).execute_with_retry(publish_command(&session, n.to_string())).await;
    }
}
