//! The table of system calls. A call or flag that is not simulated fails the run by name.

mod control;
mod descriptors;
mod file_status;
mod files;
mod hangs;
mod paths;
mod polling;
mod proc_files;
mod sockets;
mod threads;
mod time;

use std::time::Duration;

use anyhow::anyhow;
use syscalls::Sysno;

use super::kernel::Kernel;
use super::scheduler::WaitKey;
use super::tracee::Call;

pub(super) enum Outcome {
    Return(i64),
    /// The real kernel executes the call, and the thread runs on.
    Native,
    /// The handler has run or ended the thread.
    Handled,
}

/// Why a call has no successful result.
pub(super) enum CallError {
    /// The guest gets this error.
    Errno(i32),
    /// The call is attempted again after one of these events, or at the deadline.
    Blocked(Vec<WaitKey>, Option<Duration>),
    /// The run fails.
    Fatal(anyhow::Error),
}

type CallResult<T = Outcome> = Result<T, CallError>;

const SUCCESS: CallResult = Ok(Outcome::Return(0));

impl From<anyhow::Error> for CallError {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(error)
    }
}

/// For I/O that the supervisor does on behalf of a guest.
impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        error.raw_os_error().map_or_else(|| Self::Fatal(error.into()), Self::Errno)
    }
}

fn errno<T>(code: i32) -> CallResult<T> {
    Err(CallError::Errno(code))
}

fn count(value: usize) -> CallResult {
    Ok(Outcome::Return(value as i64))
}

fn unsupported<T>(what: &str) -> CallResult<T> {
    Err(anyhow!("{what} is not simulated; add it in crates/sim-os").into())
}

/// Splits a result of the real kernel into a value and an error.
fn checked(result: i64) -> CallResult<i64> {
    if result < 0 { errno(-result as i32) } else { Ok(result) }
}

impl Kernel {
    pub(super) fn dispatch(&mut self, call: &Call) -> CallResult {
        match call.kind {
            Sysno::clock_gettime | Sysno::gettimeofday | Sysno::time => self.read_clock(call),
            Sysno::clock_nanosleep => self.clock_nanosleep(call),
            Sysno::sched_yield => self.sched_yield(call),
            // Rust calls this in the second of two threads that exit the process.
            Sysno::pause => Err(CallError::Blocked(Vec::new(), None)),
            Sysno::futex => self.futex(call),

            Sysno::clone => self.clone_thread_or_process(call),
            Sysno::exit | Sysno::exit_group => self.exit(call),
            Sysno::wait4 => self.wait4(call),
            Sysno::kill => self.kill(call),
            Sysno::tgkill if call.int(1) == call.tid.0 => Ok(Outcome::Native),
            Sysno::sched_getaffinity => threads::sched_getaffinity(call),
            // The kernel's encoding of nice value 0.
            Sysno::getpriority => count(20),
            Sysno::setpriority => SUCCESS,
            Sysno::sysinfo => proc_files::sysinfo(call),
            Sysno::getrandom => self.read_random(call, &[(call.args[0], call.args[1] as usize)]),

            Sysno::read | Sysno::readv | Sysno::recvfrom | Sysno::pread64 | Sysno::preadv2 => {
                self.read(call)
            }
            Sysno::write
            | Sysno::writev
            | Sysno::sendto
            | Sysno::sendmsg
            | Sysno::pwrite64
            | Sysno::pwritev => self.write(call),
            Sysno::close => self.close(call),
            Sysno::dup | Sysno::dup2 | Sysno::dup3 => self.duplicate(call),
            Sysno::fcntl => self.fcntl(call),
            Sysno::ioctl => self.ioctl(call),

            Sysno::eventfd2 => self.eventfd(call),
            Sysno::epoll_create1 => self.epoll_create(call),
            Sysno::epoll_ctl => self.epoll_ctl(call),
            Sysno::epoll_wait => self.epoll_wait(call),
            Sysno::poll => self.poll(call),
            Sysno::ppoll => self.ppoll(call),

            Sysno::pipe2 => self.create_pipe(call, call.args[0]),
            Sysno::socketpair => self.create_pipe(call, call.args[3]),
            Sysno::socket => self.create_socket(call),
            Sysno::bind => self.bind(call),
            Sysno::listen => self.listen(call),
            Sysno::accept4 => self.accept(call),
            Sysno::connect => self.connect(call),
            Sysno::shutdown => self.shutdown(call),
            Sysno::getsockname | Sysno::getpeername => self.socket_address(call),
            Sysno::getsockopt => self.getsockopt(call),
            Sysno::setsockopt => self.setsockopt(call),

            Sysno::open | Sysno::openat => self.open(call),
            Sysno::mkdir | Sysno::mkdirat | Sysno::symlink | Sysno::linkat => {
                self.create_entry(call)
            }
            Sysno::unlink | Sysno::unlinkat | Sysno::rmdir => self.remove_entry(call),
            Sysno::rename | Sysno::renameat => self.rename(call),
            Sysno::access | Sysno::faccessat | Sysno::faccessat2 | Sysno::chmod => {
                self.access_path(call)
            }
            Sysno::readlink => self.readlink(call),
            Sysno::statx | Sysno::newfstatat | Sysno::stat | Sysno::lstat | Sysno::fstat => {
                self.stat(call)
            }
            Sysno::statfs | Sysno::fstatfs => self.statfs(call),
            Sysno::mount => self.mount(call),
            // All mounts end with the run.
            Sysno::umount2 => SUCCESS,
            Sysno::utimensat => self.set_times(call),
            Sysno::fsync | Sysno::fdatasync | Sysno::syncfs => self.sync(call),
            Sysno::msync => self.msync(call),
            Sysno::sync_file_range => self.sync_file_range(call),
            Sysno::ftruncate | Sysno::fallocate => self.resize(call),
            Sysno::fadvise64 => self.fadvise(call),
            Sysno::sendfile => self.sendfile(call),
            Sysno::mmap => self.mmap(call),
            Sysno::getdents64 | Sysno::fchmod => self.access_file(call),
            Sysno::flock if call.int(1) & (libc::LOCK_NB | libc::LOCK_UN) != 0 => {
                self.access_file(call)
            }

            // Their callers fall back to calls above.
            Sysno::clone3 | Sysno::rseq | Sysno::copy_file_range => errno(libc::ENOSYS),
            _ => unsupported("this system call"),
        }
    }

    /// Blocks the call, unless `timeout` has passed since it first got here.
    fn wait(
        &mut self,
        call: &Call,
        keys: Vec<WaitKey>,
        timeout: Option<Duration>,
    ) -> CallResult<()> {
        let now = self.scheduler.now();
        let deadline = timeout.map(|timeout| {
            *self.pending_mut(call).deadline.get_or_insert_with(|| now.saturating_add(timeout))
        });

        if deadline.is_some_and(|deadline| deadline <= now) {
            return Ok(());
        }
        Err(CallError::Blocked(keys, deadline))
    }
}
