//! Opens the file arguments of `backup`, `restore`, `export` and `import`: a path, a symbolic link, a pipe, or `-` for
//! standard input or output.
//!
//! Output is first written to a *draft*, and reaches its target only after the command has checked it. A file is
//! therefore replaced atomically, and a stream receives nothing if the command fails before then. Output that needs no
//! check may go straight to a stream (see [`Output::stream_or_draft`]).

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, BufRead, BufReader, IsTerminal, Seek, stderr, stdin, stdout},
    os::{
        fd::AsFd,
        unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use moim_raft::user_file::link_chain;

use crate::cli::{print_error, print_progress, print_stdout, terminal::progress::Progress};

pub const STANDARD_STREAM_ARGUMENT: &str = "-";
/// Appended to an output file's name until it is committed.
pub const DRAFT_SUFFIX: &str = ".unfinished";
/// How long to wait for the other end of a named pipe before printing a notice.
const PIPE_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a named pipe's reader, so that a nightly job fails instead of hanging.
const PIPE_READER_TIMEOUT: Duration = Duration::from_secs(5);
/// The magic bytes of each compression format, and the command that unpacks it to standard output.
const COMPRESSION_FORMATS: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\xfd7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"PK", "unzip -p"),
];

pub fn input_name(argument: &Path) -> &Path {
    if argument == STANDARD_STREAM_ARGUMENT { Path::new("standard input") } else { argument }
}

pub fn output_name(argument: &Path) -> &Path {
    if argument == STANDARD_STREAM_ARGUMENT { Path::new("standard output") } else { argument }
}

/// Opens a file or stream for reading. Waits indefinitely for a named pipe's writer.
pub fn open_input(argument: &Path) -> io::Result<BufReader<File>> {
    let file = match as_standard_stream(argument, stdin())? {
        Some(stream) => stream,
        None => open_file_or_pipe(argument, File::options().read(true), Duration::MAX)?,
    };
    if file.is_terminal() {
        Err(io::Error::other("it is a terminal, so specify a file, or pipe one in"))
    } else {
        Ok(BufReader::new(file))
    }
}

/// Rejects compressed input with an error that says how to unpack it. Consumes no input.
pub fn refuse_compressed(input: &mut impl BufRead) -> io::Result<()> {
    let start = input.fill_buf()?;
    let Some((_, unpack)) = COMPRESSION_FORMATS.iter().find(|(magic, _)| start.starts_with(magic)) else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "it is compressed, so unpack it first, or pipe \"{unpack} FILE\" in and pass - as the file"
    )))
}

/// Creates an anonymous file, which disappears when the process exits.
pub fn temporary_file() -> io::Result<File> {
    tempfile::tempfile().map_err(|error| {
        io::Error::other(format!("a stream needs a temporary file: {error}; set TMPDIR to a writable directory"))
    })
}

pub fn temporary_file_name() -> String {
    format!("a temporary file in {} (TMPDIR)", std::env::temp_dir().display())
}

pub struct Output {
    /// The output so far, readable only by the current user.
    draft: File,
    target: Target,
}

enum Target {
    /// A regular file that the draft will replace. `path` has its symbolic links resolved.
    File { path: PathBuf, draft_path: PathBuf },
    /// A pipe, a device or standard output, to which the draft is copied.
    Stream(File),
}

impl Output {
    /// Opens the target. `check_replaceable` should fail for an existing file that must not be overwritten.
    pub fn open(argument: &Path, check_replaceable: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<Self> {
        if let Some(stream) = as_standard_stream(argument, stdout())? {
            return Self::for_stream(stream);
        }
        let path = link_chain(argument).last().unwrap_or_else(|| argument.to_owned());
        match fs::metadata(argument) {
            Ok(metadata) if is_stream(&metadata, &path) => {
                let stream = open_file_or_pipe(argument, File::options().write(true), PIPE_READER_TIMEOUT)?;
                return Self::for_stream(stream);
            }
            Ok(metadata) if !metadata.is_file() => return Err(io::Error::other("it is neither a file nor a pipe")),
            Ok(metadata) if metadata.len() > 0 => check_replaceable(&path)?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // The file is empty or does not exist.
            Ok(_) | Err(_) => {}
        }

        let mut draft_path = path.clone().into_os_string();
        draft_path.push(DRAFT_SUFFIX);
        let draft = File::options().create(true).truncate(true).read(true).write(true).mode(0o600).open(&draft_path)?;
        Ok(Self { draft, target: Target::File { path, draft_path: draft_path.into() } })
    }

    fn for_stream(stream: File) -> io::Result<Self> {
        if stream.is_terminal() {
            return Err(io::Error::other(
                "it is a terminal, so specify a file, or pipe the output into another command",
            ));
        }
        if stream.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0) {
            return Err(io::Error::other("it is a file that is not empty, so redirect with > instead of >>"));
        }
        Ok(Self { draft: temporary_file()?, target: Target::Stream(stream) })
    }

    /// True if the target is a named file. Otherwise it is a stream, whose reader may still lose the data.
    pub fn is_file(&self) -> bool {
        matches!(self.target, Target::File { .. })
    }

    /// Changes the path that the file is committed to. It must be in the same directory.
    pub fn set_path(&mut self, new_path: &Path) {
        if let Target::File { path, .. } = &mut self.target {
            new_path.clone_into(path);
        }
    }

    pub fn draft(&self) -> &File {
        &self.draft
    }

    /// Returns where to write output that needs no check. For a stream, `commit` then copies an empty draft.
    pub fn stream_or_draft(&self) -> &File {
        if let Target::Stream(stream) = &self.target { stream } else { &self.draft }
    }

    /// True if standard error goes to the same place, as with `2>&1`, so messages would corrupt the output.
    fn is_shared_with_stderr(&self) -> bool {
        self.stream_or_draft().metadata().is_ok_and(|metadata| is_file_behind(&metadata, stderr()))
    }

    /// Progress lines, unless they would mix with the output.
    pub fn progress(&self) -> Progress {
        if self.is_shared_with_stderr() { Progress::hidden() } else { Progress::delayed() }
    }

    pub fn draft_name(&self) -> String {
        match &self.target {
            Target::File { draft_path, .. } => draft_path.display().to_string(),
            Target::Stream(_) => temporary_file_name(),
        }
    }

    pub fn read_draft(&self) -> io::Result<BufReader<File>> {
        let mut draft = self.draft.try_clone()?;
        draft.rewind()?;
        Ok(BufReader::new(draft))
    }

    /// Moves or copies the draft to the target. A closed pipe is an error here, because Rust ignores SIGPIPE.
    pub fn commit(&self) -> io::Result<()> {
        match &self.target {
            Target::File { path, draft_path } => {
                self.draft.sync_all()?;
                fs::rename(draft_path, path)?;
                let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
                File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
            }
            Target::Stream(stream) => {
                io::copy(&mut self.read_draft()?, &mut &*stream)?;
                // Some file systems report a full disk only on sync.
                if stream.metadata()?.is_file() { stream.sync_all() } else { Ok(()) }
            }
        }
    }

    /// Prints the command's summary where it cannot mix with the output. With `2>&1`, nothing is printed.
    pub fn print_summary(&self, text: &str) {
        match &self.target {
            Target::File { .. } => print_stdout(text),
            Target::Stream(_) if self.is_shared_with_stderr() => {}
            Target::Stream(_) => print_progress(text.trim_end()),
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Target::File { draft_path, .. } = &self.target {
            // After a commit, the draft is already gone.
            _ = fs::remove_file(draft_path);
        }
    }
}

/// Returns the standard stream if the argument is `-` or refers to it. A path such as `/dev/stdout` is not reopened,
/// because that fails for sockets and for another user's pipe.
fn as_standard_stream(argument: &Path, stream: impl AsFd) -> io::Result<Option<File>> {
    let is_standard_stream = argument == STANDARD_STREAM_ARGUMENT
        || fs::metadata(argument).is_ok_and(|metadata| is_file_behind(&metadata, &stream));
    is_standard_stream.then(|| duplicate(stream)).transpose()
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

fn is_file_behind(file: &Metadata, stream: impl AsFd) -> bool {
    duplicate(stream).and_then(|open| open.metadata()).is_ok_and(|open| is_same_file(file, &open))
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// True if the file cannot be replaced by a rename to `path`. That includes a deleted file behind `/dev/fd/N`.
fn is_stream(file: &Metadata, path: &Path) -> bool {
    let kind = file.file_type();
    kind.is_fifo() || kind.is_char_device() || !fs::metadata(path).is_ok_and(|at_path| is_same_file(file, &at_path))
}

/// Opening a named pipe blocks until its other end is open, so that runs on a separate thread.
fn open_file_or_pipe(path: &Path, options: &OpenOptions, timeout: Duration) -> io::Result<File> {
    if !fs::metadata(path)?.file_type().is_fifo() {
        return options.open(path);
    }
    let (sender, receiver) = mpsc::channel();
    let pipe = path.to_owned();
    let options = options.clone();
    thread::Builder::new().spawn(move || sender.send(options.open(pipe)))?;
    let opened = receiver.recv_timeout(PIPE_NOTICE_DELAY).or_else(|_| {
        print_error(&format!("waiting for a process to open the other end of the pipe {}", path.display()));
        receiver.recv_timeout(timeout.saturating_sub(PIPE_NOTICE_DELAY))
    });
    opened
        .map_err(|_| io::Error::other("no process has opened the other end of the pipe, so start that process first"))?
}
