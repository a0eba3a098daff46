//! The directory where `moim dev` keeps a cluster's data, with one subdirectory per node.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind, Write},
    path::Path,
};

use moim_raft::disk::{folder_marker, identity::IDENTITY_FILE};
use tempfile::NamedTempFile;

use super::{
    NODES_DEFAULT, NODES_MAX,
    generation::{Generation, node_name},
};
use crate::cli::{CliError, pluralize};

/// Records the current generation. It is first written when the nodes are replaced.
const GENERATION_FILE: &str = "generation.json";

/// Returns the generation of nodes to run. An existing cluster keeps its size.
pub fn current_generation(data: &Path, requested: Option<u16>) -> Result<Generation, CliError> {
    let shown = data.display();
    if data.join(IDENTITY_FILE).is_file() {
        return Err(CliError::Usage(format!(
            "{shown} is the data directory of a single node; run it with \"moim serve\", or choose another --data"
        )));
    }
    let infer_from_directories =
        || (1..=NODES_MAX).rfind(|number| has_node(data, (*number).into())).map(Generation::first);
    let Some(existing) = read_generation(data)?.or_else(infer_from_directories) else {
        return Ok(Generation::first(requested.unwrap_or(NODES_DEFAULT)));
    };
    if requested.is_some_and(|requested| requested != existing.size) {
        return Err(CliError::Usage(format!(
            "{shown} holds a cluster of {}; leave out --nodes, or choose another --data",
            pluralize(existing.size.into(), "node")
        )));
    }
    Ok(existing)
}

fn read_generation(data: &Path) -> Result<Option<Generation>, CliError> {
    let path = data.join(GENERATION_FILE);
    if !path.is_file() {
        return Ok(None);
    }
    let json = fs::read(&path).map_err(|error| unusable(data, &error))?;
    let generation =
        serde_json::from_slice::<Generation>(&json).ok().filter(|saved| (1..=NODES_MAX).contains(&saved.size));
    generation.map(Some).ok_or_else(|| CliError::failed(format!("{} is damaged", path.display())))
}

pub fn save_generation(data: &Path, generation: Generation) -> Result<(), CliError> {
    let save = || {
        let mut draft = NamedTempFile::new_in(data)?;
        draft.write_all(&serde_json::to_vec(&generation)?)?;
        draft.as_file().sync_data()?;
        draft.persist(data.join(GENERATION_FILE))?;
        File::open(data)?.sync_all()
    };
    save().map_err(|error| unusable(data, &error))
}

fn has_node(data: &Path, number: u32) -> bool {
    let node = data.join(node_name(number));
    node.exists() || folder_marker::path(&node).exists()
}

pub fn has_any_node(data: &Path, generation: Generation) -> bool {
    generation.numbers().any(|number| has_node(data, number))
}

/// Deletes a removed node's directory and its marker file.
pub fn delete_node(node: &Path) -> Result<(), CliError> {
    let deleted = match fs::remove_file(folder_marker::path(node)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => fs::remove_dir_all(node),
    };
    deleted.map_err(|error| CliError::failed(format!("cannot delete {}: {error}", node.display())))
}

/// Creates any missing directories, and locks the cluster until the returned file is closed.
pub fn lock(data: &Path, generation: Generation) -> Result<File, CliError> {
    let failed = |error: io::Error| unusable(data, &error);
    generation.numbers().try_for_each(|number| fs::create_dir_all(data.join(node_name(number)))).map_err(failed)?;
    let directory = File::open(data).map_err(failed)?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => Err(failed(io::Error::other("another \"moim dev\" is using it"))),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

fn unusable(data: &Path, error: &io::Error) -> CliError {
    CliError::failed(format!("cannot use --data {}: {error}", data.display()))
}
