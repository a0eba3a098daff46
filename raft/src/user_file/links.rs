//! Follows symbolic links.

use std::{
    fs, iter,
    path::{Path, PathBuf},
};

/// Largest number of symbolic links that lead to one file, as in Linux. Links may form a cycle.
const LINKS_MAX: usize = 40;

/// Returns `path`, and then the target of each symbolic link in turn. There need not be a file at the last path.
pub fn link_chain(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let target_of = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    iter::successors(Some(path.to_owned()), target_of).take(1 + LINKS_MAX)
}
