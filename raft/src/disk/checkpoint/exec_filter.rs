//! Stops sled from running the `sync` command.
//!
//! sled runs `sync` twice on opening, which waits for every disk on the machine. No setting prevents that, but sled
//! continues if the command fails to start, so moim opens it on a thread that cannot exec. Changing `PATH` instead
//! would affect all of an application's threads.
//!
//! sled does not need `sync`: it syncs each leaf before its metadata refers to it, and rewrites and syncs all metadata
//! on opening. The exception is its `durability_cookie` file, which moim syncs itself.

use std::{io, panic::resume_unwind, thread};

/// In a debug build, opening sled takes most of the default 2 MiB.
const OPENING_STACK_BYTES: usize = 8 << 20;

/// Runs `open` on a thread that cannot exec, and waits for it. Without seccomp, the thread is unrestricted.
pub fn run_without_exec<T: Send>(open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    // Start rayon's global pool first. Its threads would inherit the filter, and the application may use them too.
    rayon_core::current_num_threads();
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("checkpoint open".to_owned()).stack_size(OPENING_STACK_BYTES);
        let opening = builder.spawn_scoped(scope, || {
            #[cfg(target_os = "linux")]
            if let Err(e) = deny_exec_on_this_thread() {
                tracing::info!("seccomp is not available, so opening the checkpoint waits for all disks: {e}");
            }
            open()
        })?;
        opening.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Makes `execve` fail on this thread and its children. Uses `prctl`, because some versions of systemd's
/// `@system-service` forbid the `seccomp` syscall.
#[cfg(target_os = "linux")]
fn deny_exec_on_this_thread() -> io::Result<()> {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};

    let instruction =
        |code: u32, k, skip_if_false| libc::sock_filter { code: code as u16, jt: 0, jf: skip_if_false, k };
    // Load the syscall's number. If it is `execve`, fail with `EPERM`; otherwise skip that instruction, and allow it.
    let mut filter = [
        instruction(BPF_LD | BPF_W | BPF_ABS, std::mem::offset_of!(libc::seccomp_data, nr) as u32, 0),
        instruction(BPF_JMP | BPF_JEQ | BPF_K, libc::SYS_execve as u32, 1),
        instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0),
        instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: `program` and `filter` outlive the call, and the kernel copies them.
    match unsafe {
        libc::prctl(libc::PR_SET_SECCOMP, libc::c_ulong::from(libc::SECCOMP_MODE_FILTER), &raw const program)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_opening_thread_cannot_start_programs() {
        let run = || std::process::Command::new("/bin/sh").args(["-c", ":"]).status();
        assert_eq!(run_without_exec(run).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(run().unwrap().success());
        assert!(rayon_core::broadcast(|_| run().is_ok()).into_iter().all(|started| started));
    }
}
