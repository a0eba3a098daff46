//! Temporary file systems for tests: disk images that simulate power cuts, and small tmpfs mounts that can fill up.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The image is sparse, so it takes less disk space than this.
const IMAGE_BYTES: u64 = 320 << 20;

fn run_program(program: &str, args: &[&str]) -> Result<(), String> {
    // A user's `PATH` may lack the `sbin` directories.
    let output = Command::new(program)
        .args(args)
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .output()
        .map_err(|e| format!("{program}: {e}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program} {}: {}", args.join(" "), stderr.trim())) }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("made by these tests")
}

/// A mounted file system; unmounted when dropped.
pub struct Mount {
    pub path: PathBuf,
}

impl Mount {
    fn new(path: PathBuf, args: &[&str]) -> Result<Self, String> {
        fs::create_dir_all(&path).map_err(|e| e.to_string())?;
        run_program("mount", &[args, &[path_str(&path)]].concat())?;
        Ok(Self { path })
    }

    pub fn tmpfs(path: PathBuf, size: &str) -> Result<Self, String> {
        Self::new(path, &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
    }

    pub fn resize(&self, size: &str) {
        run_program("mount", &["-o", &format!("remount,size={size}"), path_str(&self.path)]).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // A node left over from a failed test may still use the mount. A lazy unmount removes it when that node exits.
        if run_program("umount", &[path_str(&self.path)]).is_err() {
            _ = run_program("umount", &["--lazy", path_str(&self.path)]);
        }
    }
}

pub struct DiskImage {
    pub mount: Mount,
    file: PathBuf,
    fs_type: &'static str,
    remounts: u32,
}

impl DiskImage {
    /// Creates and mounts an image below `dir`.
    pub fn new(dir: &Path, name: &str, fs_type: &'static str) -> Result<Self, String> {
        let file = dir.join(format!("{name}.img"));
        fs::File::create(&file).and_then(|file| file.set_len(IMAGE_BYTES)).map_err(|e| e.to_string())?;
        run_program(&format!("mkfs.{fs_type}"), &["-q", path_str(&file)])?;
        let remounts = 0;
        Self::mount_file(file, fs_type, remounts)
    }

    fn mount_file(file: PathBuf, fs_type: &'static str, remounts: u32) -> Result<Self, String> {
        // A copy of an XFS image has the same UUID as the original, which is still mounted.
        let options = if fs_type == "xfs" { "loop,nouuid" } else { "loop" };
        let mount_point = file.with_extension(remounts.to_string());
        let mount = Mount::new(mount_point, &["-t", fs_type, "-o", options, path_str(&file)])?;
        Ok(Self { mount, file, fs_type, remounts })
    }

    /// Copies the image as a power cut would leave it now. Writers must be stopped. The kernel may still be writing, so
    /// this repeats until two copies agree.
    pub fn cut_power(&self) -> PowerCutImage {
        let copy = |name: &str| {
            let to = self.file.with_extension(name);
            run_program("cp", &["--sparse=always", path_str(&self.file), path_str(&to)]).unwrap();
            to
        };
        let mut older = copy("one");
        let mut newer = copy("two");
        while run_program("cmp", &["-s", path_str(&older), path_str(&newer)]).is_err() {
            let next = copy(older.extension().and_then(|name| name.to_str()).expect("named above"));
            older = newer;
            newer = next;
        }
        fs::remove_file(newer).unwrap();
        PowerCutImage(older)
    }

    /// Replaces the image with the copy from a power cut, and mounts it. The old mount must no longer be in use.
    pub fn remount_from(self, cut: PowerCutImage) -> Self {
        let Self { mount, file, fs_type, remounts } = self;
        drop(mount);
        fs::rename(cut.0, &file).unwrap();
        Self::mount_file(file, fs_type, remounts + 1).expect("it mounts as it did before")
    }
}

/// The copy of an image at the moment of a power cut.
pub struct PowerCutImage(PathBuf);
