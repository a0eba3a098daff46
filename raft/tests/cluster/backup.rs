//! Tests backups: what they contain, that a damaged one is refused before anything is written, and that a new cluster
//! can start from one.
//!
//! `tests/golden/backup-1` uses the first format, which must stay restorable forever. Until a format is released,
//! `MOIM_GOLDEN=write cargo test --test cluster backup` may regenerate it.

use std::{
    env, fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use moim_raft::{
    Error,
    backup::{Backup, BackupCounts, restore},
    command::{Command, DirectMessage, ReadMark, Reply, Room, SessionEpoch, User},
};

use crate::harness::{
    InProcessCluster, InProcessNode, lobby_room, lobby_texts, publish_command, test_ns, test_sid, wait_until,
};

const BACKUP_MESSAGE_COUNT: usize = 40;
const MEMBER_PAGE_SIZE: usize = 9;

fn test_user(name: &str) -> User {
    User::new(name).unwrap()
}

fn nth_message_text(n: usize) -> String {
    format!("\"message {n}\"")
}

/// Creates a lobby with messages and with ann, bob and a guest in it, a room with only ann's session in it, and a ban.
async fn populate_backup_state(node: &InProcessNode) {
    let ann = node.open_lobby_session("ann").await;
    node.open_lobby_session("bob").await;
    let open_guest =
        Command::Open { sid: test_sid("guest"), ns: test_ns(), user: test_user("guest-1"), guest: true, pid: [9; 32] };
    node.execute_with_retry(open_guest).await;
    let guest = SessionEpoch { sid: test_sid("guest"), generation: 1 };
    node.execute_with_retry(Command::Join { by: guest, room: lobby_room() }).await;
    node.execute_with_retry(Command::Enter { by: ann.clone(), room: Room::new("alone").unwrap() }).await;
    node.execute_with_retry(Command::Ban { user: test_user("eve"), for_ms: None, reason: "spam".to_owned() }).await;
    for n in 0..BACKUP_MESSAGE_COUNT {
        node.execute_with_retry(Command::Publish {
            by: ann.clone(),
            room: lobby_room(),
            text: nth_message_text(n),
            mid: Some(format!("mid {n}")),
        })
        .await;
    }
}

async fn write_backup(node: &InProcessNode, file: &Path) {
    let backup = node.store.backup("0.1.0").await.unwrap();
    backup.write(fs::File::create(file).unwrap()).unwrap();
}

async fn restart_from_backup(c: &mut InProcessCluster, i: usize, file: &Path) {
    c.stop_node(i).await;
    fs::remove_dir_all(c.data_dir(i)).unwrap();
    restore(file, &c.data_dir(i), &[]).await.unwrap();
    c.reopen_node(i).await;
    c.wait_started().await;
}

/// Sessions are not restored. The guest and the room "alone" existed only through sessions, so they are gone too.
fn assert_restored_state(node: &InProcessNode) {
    node.store.read(|state| {
        assert_eq!(lobby_texts(state), (0..BACKUP_MESSAGE_COUNT).map(nth_message_text).collect::<Vec<_>>());
        assert_eq!(state.members(&test_ns(), &lobby_room(), None, MEMBER_PAGE_SIZE), ["ann", "bob"].map(test_user));
        assert_eq!(state.room(&test_ns(), &lobby_room()).unwrap().members, 2);
        assert_eq!(state.rooms_after(&test_ns(), "", None).count(), 1, "nobody is left in the other room");
        assert_eq!(state.active_ban(&test_user("eve")).unwrap().reason, "spam");
        assert_eq!(state.sessions_after(None).count(), 0);
        assert!(!state.is_online(&test_ns(), &test_user("ann")));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_begins_with_a_backup_and_the_others_join_it() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup");
    let mut c = InProcessCluster::with_voters(1, 1).await;
    wait_until(|| c.store(0).status().level == Some(moim_raft::level::KNOWN.max)).await;
    populate_backup_state(c.node(0)).await;
    write_backup(c.node(0), &file).await;
    let ann = SessionEpoch { sid: test_sid("ann"), generation: 1 };
    let after_backup = c.node(0).execute_with_retry(publish_command(&ann, "\"after the backup\"")).await.position;
    let old_cluster = c.store(0).cluster();

    let about = Backup::open(&file).unwrap().about;
    assert_eq!(
        about.counts,
        BackupCounts { rooms: 1, members: 2, messages: BACKUP_MESSAGE_COUNT as u64, bans: 1, sessions: 3 }
    );
    assert_eq!((Some(about.cluster), about.version.as_str()), (old_cluster.clone(), "0.1.0"));
    restart_from_backup(&mut c, 0, &file).await;
    assert_restored_state(c.node(0));
    assert_ne!(c.store(0).cluster(), old_cluster);

    let ann = c.node(0).open_session("ann2", "ann").await;
    let retry = Command::Publish {
        by: ann.clone(),
        room: lobby_room(),
        text: nth_message_text(7),
        mid: Some("mid 7".to_owned()),
    };
    let reply = c.node(0).execute_with_retry(retry).await.reply;
    assert!(
        matches!(reply, Reply::Published { position, .. } if position < about.position),
        "a retry of a message from before the backup is deduplicated"
    );

    let after_restore = c.node(0).execute_with_retry(publish_command(&ann, "\"new\"")).await.position;
    c.store(0).read(|state| {
        assert!(state.is_skipped_position(after_backup), "the old cluster may have used it, so the new one skips it");
        assert!(!state.is_skipped_position(about.position));
        assert!(!state.is_skipped_position(after_restore));
        assert!(after_restore > after_backup, "new positions are above those of the old cluster");
    });

    grow_to_three_voters(&mut c).await;
    c.assert_converged().await;
}

/// Adds two nodes, and restarts node 0 with the higher number of expected voters, so that they are promoted.
async fn grow_to_three_voters(c: &mut InProcessCluster) {
    c.expected_voters = 3;
    for name in ["b", "c"] {
        c.add_node(name).await;
    }
    c.wait_started().await;
    let node_ids: Vec<u64> = c.running_nodes().map(|node| node.store.node()).collect();
    c.stop_node(0).await;
    c.reopen_node(0).await;
    c.wait_started().await;
    c.wait_for_voters(node_ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_edits_read_marks_and_conversations_except_those_of_guests() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup");
    let mut c = InProcessCluster::with_voters(1, 1).await;
    wait_until(|| c.store(0).proposal_level() == moim_raft::level::KNOWN.max).await;
    populate_backup_state(c.node(0)).await;
    let [ann, guest] = ["ann", "guest"].map(|name| SessionEpoch { sid: test_sid(name), generation: 1 });
    // The last command was a message, so its position is that message's id.
    let message = c.store(0).read(|state| state.position());
    let conversation = Room::new("moim:talk").unwrap();
    let direct = DirectMessage {
        to: test_user("ann"),
        name: Some(conversation.clone()),
        text: nth_message_text(0),
        fields: String::new(),
        mid: None,
    };
    let mark = |name| ReadMark { ns: test_ns(), user: test_user(name), room: lobby_room(), message };
    for command in [
        Command::Edit {
            by: ann.clone(),
            room: lobby_room(),
            message,
            text: nth_message_text(99),
            fields: String::new(),
        },
        Command::React { by: ann.clone(), room: lobby_room(), message, emoji: "x".to_owned(), remove: false },
        Command::Read(vec![mark("bob"), mark("guest-1")]),
        Command::Direct { by: guest.clone(), message: Box::new(direct) },
        Command::Block { by: guest, user: test_user("bob"), remove: false },
        Command::Block { by: ann, user: test_user("eve"), remove: false },
    ] {
        assert!(!matches!(c.node(0).execute_with_retry(command).await.reply, Reply::Refused(_)));
    }

    write_backup(c.node(0), &file).await;
    restart_from_backup(&mut c, 0, &file).await;
    c.store(0).read(|state| {
        let changed = state.message(&test_ns(), &lobby_room(), message).unwrap();
        assert_eq!(changed.what.message().unwrap().text, nth_message_text(99));
        assert_eq!(state.reactions(&test_ns(), &lobby_room(), &changed, Some(&test_user("ann"))).mine.unwrap(), ["x"]);
        let read_mark = |name| state.read_mark(&test_ns(), &test_user(name), &lobby_room());
        assert_eq!(read_mark("bob"), Some(message));
        assert_eq!(read_mark("guest-1"), None);
        let room_count = |name| state.rooms_of_user(&test_ns(), &test_user(name)).len();
        assert_eq!(room_count("ann"), 2, "the lobby and the conversation");
        assert_eq!(room_count("guest-1"), 0);
        assert_eq!(state.blocked_users(&test_ns(), &test_user("ann")).len(), 1);
        assert_eq!(state.blocked_users(&test_ns(), &test_user("guest-1")).len(), 0, "a guest's block is dropped");
        assert_eq!(state.members(&test_ns(), &conversation, None, MEMBER_PAGE_SIZE), [test_user("ann")]);
    });
}

async fn refusal_to_restore(file: &Path) -> String {
    let data = file.with_file_name("n1");
    let Err(Error::Refused(why)) = restore(file, &data, &[]).await else { panic!("must be refused") };
    let directory_marker = file.with_file_name("n1.cluster");
    assert!(!data.exists() && !directory_marker.exists(), "nothing may be written");
    why
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_truncated_backup_is_refused_and_nothing_is_written() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup");
    let intact = fs::read(golden_backup_path()).unwrap();
    // Flip a bit in each byte, then cut the file at each length. Do so in place, as some file systems sync a rewrite.
    fs::write(&file, &intact).unwrap();
    let handle = fs::File::options().write(true).open(&file).unwrap();
    for (offset, byte) in intact.iter().enumerate() {
        handle.write_all_at(&[byte ^ 1], offset as u64).unwrap();
        refusal_to_restore(&file).await;
        handle.write_all_at(&[*byte], offset as u64).unwrap();
    }
    for length in (0..intact.len()).rev() {
        handle.set_len(length as u64).unwrap();
        refusal_to_restore(&file).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_says_what_is_wrong_with_the_backup() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup");
    let intact = fs::read(golden_backup_path()).unwrap();
    let refusal_of = async |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        refusal_to_restore(&file).await
    };
    assert!(refusal_of(&intact[..intact.len() - 1]).await.contains("is truncated. Copy the backup again"));
    assert!(refusal_of(&[&intact[..], b"x"].concat()).await.contains("is damaged"));
    let newer = [b"moim backup 2\n", &intact["moim backup 1\n".len()..]].concat();
    assert!(refusal_of(&newer).await.contains("was written by a newer version of moim: its format is 2"));
    let gzip_header = b"\x1f\x8b\x08";
    for other in [&b""[..], gzip_header, b"{\"sids\":{}}", b"moim backup", &[0; 4096]] {
        assert!(refusal_of(other).await.contains("is not a moim backup"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_into_a_non_empty_directory_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let refused = async |data: &Path| match restore(&golden_backup_path(), data, &[]).await {
        Err(Error::Refused(why)) => why,
        other => panic!("must be refused: {other:?}"),
    };
    fs::write(temp.path().join("letter"), "dear").unwrap();
    assert!(refused(temp.path()).await.contains("is not empty: it contains letter"));
    let mut c = InProcessCluster::with_voters(1, 1).await;
    assert!(refused(&c.data_dir(0)).await.contains("is not empty: it contains the data of a node"));
    let before = c.store(0).cluster();
    c.stop_node(0).await;
    c.reopen_node(0).await;
    assert_eq!(c.store(0).cluster(), before, "the node's data is untouched");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_refused_while_a_peer_runs_or_hangs() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("n1");
    let refused = async |address: String| match restore(&golden_backup_path(), &data, &[address]).await {
        Err(Error::Refused(why)) if !data.exists() => why,
        other => panic!("must be refused: {other:?}"),
    };
    let mut c = InProcessCluster::with_voters(1, 1).await;
    restart_from_backup(&mut c, 0, &golden_backup_path()).await;
    assert!(
        refused(c.addrs[0].clone()).await.contains("is up and belongs to cluster"),
        "that peer was restored already"
    );
    // The kernel accepts connections to this listener, and nothing reads them.
    let hung_peer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = hung_peer.local_addr().unwrap().to_string();
    assert!(refused(address.clone()).await.contains("accepts connections but does not answer"));
    drop(hung_peer);
    restore(&golden_backup_path(), &data, &[address]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_without_a_quorum_is_marked_stale_and_an_old_node_learns_of_its_restore() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup");
    let mut c = InProcessCluster::new(3).await;
    let by = c.node(0).open_lobby_session("ann").await;
    c.node(0).execute_with_retry(publish_command(&by, "\"hello\"")).await;
    c.stop_node(1).await;
    c.stop_node(2).await;
    wait_until(|| c.store(0).status().silent_for.is_some_and(|silent| silent > Duration::from_secs(2))).await;
    assert!(matches!(c.store(0).backup("0.1.0").await, Err(Error::Unavailable(_))));
    let backup = c.store(0).stale_backup("0.1.0").await.unwrap();
    backup.write(fs::File::create(&file).unwrap()).unwrap();
    let about = Backup::open(&file).unwrap().about;
    assert!(about.is_stale() && about.counts.messages == 1, "{about:?}");

    // Restore node 0 as a new cluster. Then node 1 returns, still a member of the old one.
    c.stop_node(0).await;
    fs::remove_dir_all(c.data_dir(0)).unwrap();
    restore(&file, &c.data_dir(0), &c.addrs).await.unwrap();
    c.reopen_node(0).await;
    c.wait_started().await;
    let has_served_clients = || c.data_dir(0).join("identity.served").exists();
    wait_until(has_served_clients).await;
    c.reopen_node(1).await;
    wait_until(|| c.store(1).status().entering.contains("was restored from a backup as cluster")).await;
    let warns_of_old_cluster = || c.store(0).status().newcomer.is_some();
    wait_until(warns_of_old_cluster).await;
    assert_eq!(c.store(0).status().elsewhere, "", "the restored node only warns, and does not give way");
}

fn golden_backup_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/backup-1")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_first_format_is_restored() {
    let mut c = InProcessCluster::with_voters(1, 1).await;
    if env::var_os("MOIM_GOLDEN").is_some_and(|what| what == "write") {
        wait_until(|| c.store(0).status().level == Some(moim_raft::level::KNOWN.max)).await;
        populate_backup_state(c.node(0)).await;
        write_backup(c.node(0), &golden_backup_path()).await;
    }
    restart_from_backup(&mut c, 0, &golden_backup_path()).await;
    assert_restored_state(c.node(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_cluster_indexes_the_users_of_a_backup() {
    let temp = tempfile::tempdir().unwrap();
    let mut c = InProcessCluster::with_voters(1, 1).await;
    wait_until(|| c.store(0).cluster_supports(moim_raft::level::USER_INDEX)).await;
    let grant = |n: usize| Command::Grant { ns: test_ns(), user: test_user(&n.to_string()), room: lobby_room() };
    let users_for_many_backfill_steps = 0..2000;
    futures_util::future::join_all(users_for_many_backfill_steps.map(|n| c.node(0).execute_with_retry(grant(n)))).await;
    let file = temp.path().join("backup");
    write_backup(c.node(0), &file).await;
    restart_from_backup(&mut c, 0, &file).await;
    let namespaces_of = |user| c.store(0).read(|state| state.namespaces_of_user(&test_user(user)));
    // Until the index is complete, every user is reported as being in all namespaces.
    wait_until(|| namespaces_of("nobody").is_empty()).await;
    assert_eq!(namespaces_of("999"), [test_ns()]);
    c.stop_node(0).await;
}
