//! The `moim` npm package for workers. It is embedded, so that its protocol always matches this binary.

use std::{fs, io, path::Path};

use flate2::{Compression, write::GzEncoder};

pub const NPM_TARBALL_NAME: &str = concat!("moim-", env!("CARGO_PKG_VERSION"), ".tgz");
/// Path and content of each file, sorted by path. `src/build.rs` writes the list.
const NPM_PACKAGE_FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/npm_package_files.rs"));
/// The modification time that `npm pack` gives every file.
const NPM_FILE_MTIME: u64 = 499_162_500;

/// Builds the tarball. It must be reproducible, because lock files record its hash.
pub fn build_npm_tarball() -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, content) in NPM_PACKAGE_FILES {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(NPM_FILE_MTIME);
        archive.append_data(&mut header, format!("package/{path}"), *content)?;
    }
    archive.into_inner()?.finish()
}

/// Writes the files into `directory`, as `npm install` would.
pub fn unpack_npm_package(directory: &Path) -> io::Result<()> {
    for (path, content) in NPM_PACKAGE_FILES {
        let file = directory.join(path);
        fs::create_dir_all(file.parent().unwrap_or(directory))?;
        fs::write(file, content)?;
    }
    Ok(())
}
