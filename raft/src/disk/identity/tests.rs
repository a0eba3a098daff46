//! Tests that a data directory keeps its identity across restarts, and that lost, stale or foreign ones are refused.
//! The *marker* is the file `n1.cluster` beside the directory `n1`. It records the cluster and the number of starts.

use std::{fs, os::unix::fs::PermissionsExt};

use super::{
    data_directory::{DATA_DIRECTORY_LOCK_FILE, DATA_SUBDIRECTORIES, LOST_AND_FOUND},
    *,
};

fn settled_binding(cluster: &str) -> ClusterBinding {
    ClusterBinding::Settled { cluster: cluster.to_owned(), founding: Vec::new() }
}

/// Returns the new incarnation.
fn count_start(identity: &mut Identity) -> u64 {
    let known_to_cluster = 0;
    identity.next_incarnation(known_to_cluster).unwrap()
}

#[test]
fn an_identity_survives_reopening_and_incarnations_only_grow() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    let mut identity = Identity::open(&dir).unwrap();
    let node = identity.node();
    assert_eq!((count_start(&mut identity), count_start(&mut identity)), (1, 2));
    identity.set_cluster_binding(settled_binding("abc")).unwrap();
    drop(identity);
    let mut identity = Identity::open(&dir).unwrap();
    assert_eq!((identity.node(), identity.cluster().map(String::as_str)), (node, Some("abc")));
    assert_eq!(count_start(&mut identity), 3);
}

#[test]
fn second_process_on_a_directory_is_refused_with_the_reason() {
    let temp = tempfile::tempdir().unwrap();
    let first = Identity::open(temp.path()).unwrap();
    let Err(Error::Refused(why)) = Identity::open(temp.path()) else { panic!("must be refused") };
    assert!(why.contains("another process"), "{why}");
    drop(first);
    Identity::open(temp.path()).unwrap();
}

#[test]
fn an_empty_directory_beside_a_marker_may_not_form_but_may_join() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    Identity::open(&dir).unwrap().set_cluster_binding(settled_binding("abc")).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    // The first start writes a new identity file, which must not hide the loss from the second.
    for _restart in 0..2 {
        count_start(&mut Identity::open(&dir).unwrap());
        let why = Identity::open(&dir).unwrap().check_may_form_cluster().unwrap_err().to_string();
        assert!(why.contains("abc") && why.contains("n1.cluster") && why.contains("delete the marker"), "{why}");
    }
    let mut identity = Identity::open(&dir).unwrap();
    identity.set_cluster_binding(settled_binding("abc")).unwrap();
    identity.check_may_form_cluster().expect("joining the cluster has made up for the loss");
}

fn read_identity_file(dir: &Path) -> Vec<u8> {
    fs::read(dir.join(IDENTITY_FILE)).unwrap()
}

struct IdentityFiles {
    old: Vec<u8>,
    current: Vec<u8>,
}

/// Returns the identity file as it was after each start.
fn start_twice(dir: &Path) -> IdentityFiles {
    let mut identity = Identity::open(dir).unwrap();
    identity.set_cluster_binding(settled_binding("abc")).unwrap();
    count_start(&mut identity);
    let old = read_identity_file(dir);
    count_start(&mut identity);
    IdentityFiles { old, current: read_identity_file(dir) }
}

#[test]
fn an_old_copy_of_the_directory_is_refused_unless_the_marker_is_deleted() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    let IdentityFiles { old, current } = start_twice(&dir);

    fs::write(dir.join(IDENTITY_FILE), &old).unwrap();
    let why = Identity::open(&dir).unwrap_err().to_string();
    assert!(
        why.starts_with("refused: the data directory") && why.contains("started 1 times, the node 2 times"),
        "{why}"
    );
    assert!(why.contains("moim node replace") && why.contains("n1.cluster"), "{why}");
    assert_eq!(read_identity_file(&dir), old, "it is left as it was");

    fs::write(dir.join(IDENTITY_FILE), &current).unwrap();
    drop(Identity::open(&dir).expect("the current file is accepted"));

    fs::write(dir.join(IDENTITY_FILE), &old).unwrap();
    fs::remove_file(temp.path().join("n1.cluster")).unwrap();
    assert_eq!(count_start(&mut Identity::open(&dir).unwrap()), 2, "the count continues from the old copy");
}

/// No marker lies beside the copy, and the operator may have a reason to start it.
#[test]
fn an_old_copy_at_another_path_is_accepted() {
    let temp = tempfile::tempdir().unwrap();
    let old = start_twice(&temp.path().join("n1")).old;
    let elsewhere = temp.path().join("n2");
    fs::create_dir(&elsewhere).unwrap();
    fs::write(elsewhere.join(IDENTITY_FILE), &old).unwrap();
    assert_eq!(count_start(&mut Identity::open(&elsewhere).unwrap()), 2, "the count continues from the old copy");
}

#[test]
fn lagging_marker_does_not_refuse_the_directory() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    let marker = temp.path().join("n1.cluster");
    Identity::open(&dir).unwrap().set_cluster_binding(settled_binding("abc")).unwrap();
    assert_eq!(fs::read_to_string(&marker).unwrap(), "abc\n");
    let marker_before_start = fs::read(&marker).unwrap();
    count_start(&mut Identity::open(&dir).unwrap());
    assert!(fs::read_to_string(&marker).unwrap().ends_with("incarnation 1 applied 0\n"));

    fs::write(&marker, marker_before_start).unwrap();
    assert_eq!(count_start(&mut Identity::open(&dir).unwrap()), 2, "the marker has missed the first start");
}

#[test]
fn the_marker_is_beside_the_directory_however_it_is_named() {
    let temp = tempfile::tempdir().unwrap();
    for (i, suffix) in [".", "", ".x/..", "./."].iter().enumerate() {
        let dir = temp.path().join(format!("n{i}"));
        fs::create_dir_all(&dir).unwrap();
        if *suffix == ".x/.." {
            fs::create_dir(dir.join(".x")).unwrap();
        }
        let same_dir = dir.join(suffix);
        Identity::open(same_dir).unwrap().set_cluster_binding(settled_binding("abc")).unwrap();
        assert!(temp.path().join(format!("n{i}.cluster")).exists(), "{suffix:?}");
        assert!(!dir.join(".cluster").exists());
    }
}

#[test]
fn a_settled_directory_never_changes_its_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let mut identity = Identity::open(temp.path().join("n1")).unwrap();
    identity.set_cluster_binding(settled_binding("abc")).unwrap();
    assert!(identity.set_cluster_binding(settled_binding("xyz")).is_err());
    assert!(identity.set_cluster_binding(ClusterBinding::Nowhere).is_err());
    assert_eq!(identity.cluster().map(String::as_str), Some("abc"));
}

#[test]
fn a_damaged_identity_is_refused_not_replaced() {
    let temp = tempfile::tempdir().unwrap();
    drop(Identity::open(temp.path()).unwrap());
    let path = temp.path().join(IDENTITY_FILE);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(Identity::open(temp.path()), Err(Error::Refused(_))));
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

#[test]
fn foreign_directory_is_refused_and_left_unchanged() {
    let temp = tempfile::tempdir().unwrap();
    fs::set_permissions(temp.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(temp.path().join("letter"), "dear").unwrap();
    let why = Identity::open(temp.path()).unwrap_err().to_string();
    assert!(why.starts_with("refused") && why.contains("it contains letter"), "{why}");
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1, "no lock or identity file was created");
    assert_eq!(fs::metadata(temp.path()).unwrap().permissions().mode() & 0o777, 0o755);
}

#[test]
fn files_of_a_disk_root_or_an_interrupted_first_start_are_not_foreign() {
    let temp = tempfile::tempdir().unwrap();
    for name in ["lost+found", "reserve", "identity.tmp"] {
        fs::write(temp.path().join(name), "").unwrap();
    }
    drop(Identity::open(temp.path()).unwrap());
    fs::write(temp.path().join("letter"), "it came later").unwrap();
    Identity::open(temp.path()).expect("a directory with an identity file may hold other files");
}

#[test]
fn directory_with_data_but_no_identity_file_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    Identity::open(&dir).unwrap().set_cluster_binding(settled_binding("abc")).unwrap();
    fs::remove_file(dir.join(IDENTITY_FILE)).unwrap();
    for allowed_name in ["reserve", "reserve-2", "went-back-00000000000000ab"] {
        fs::write(dir.join(allowed_name), "").unwrap();
    }
    for name in DATA_SUBDIRECTORIES {
        let data_file = dir.join(name).join("1");
        fs::create_dir_all(dir.join(name).join(LOST_AND_FOUND)).unwrap();
        Identity::open(&dir).expect("a subdirectory with only lost+found holds no data");
        fs::remove_file(dir.join(IDENTITY_FILE)).expect("that open has written a new identity file");

        fs::write(&data_file, "").unwrap();
        let why = Identity::open(&dir).unwrap_err().to_string();
        assert!(why.starts_with("refused") && why.contains("lost its identity file") && why.contains(name), "{why}");
        assert!(why.contains("Put the file back") && !dir.join(IDENTITY_FILE).exists(), "{why}");
        fs::remove_file(data_file).unwrap();
    }
}

#[test]
fn only_the_owner_can_read_directory_and_files() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("n1");
    Identity::open(&dir).unwrap().set_cluster_binding(settled_binding("abc")).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&dir), 0o700);
    for path in [dir.join(IDENTITY_FILE), dir.join(DATA_DIRECTORY_LOCK_FILE), folder_marker::path(&dir)] {
        assert_eq!(mode(&path), 0o600, "{}", path.display());
    }
}
