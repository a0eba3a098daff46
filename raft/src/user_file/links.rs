//! Follows symbolic links.

use std::{
    fs, iter,
    path::{Path, PathBuf},
};

/// Linux's limit on a chain of symbolic links, which also ends a cycle.
const LINKS_MAX: usize = 40;

/// Yields `path`, then the target of each symbolic link in turn. The last path need not exist.
pub fn link_chain(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let target_of = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    iter::successors(Some(path.to_owned()), target_of).take(1 + LINKS_MAX)
}
