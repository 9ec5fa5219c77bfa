//! Prepares the supervisor's namespaces, and starts the first guest under ptrace and seccomp.

#![allow(unsafe_code, reason = "runs code between fork and exec; the call has a SAFETY comment")]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::personality::{self, Persona};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};
use syscalls::Sysno;

use crate::simulation::{BINARY_VARIABLE, SEED_VARIABLE, Simulation};

/// The guests' temporary and working directory. A mount on `/tmp` could hide the binaries.
pub(super) const SCRATCH_DIRECTORY: &str = "/dev/shm";

/// Fixed, because a node sizes its caches by it.
const DESCRIPTOR_LIMIT: u64 = 4096;

/// Fixed, because it determines where mappings start.
const STACK_BYTES: u64 = 8 << 20;

/// These calls never block, and their results depend only on earlier calls. All others stop in the supervisor.
const UNTRACED_CALLS: &[Sysno] = &[
    Sysno::arch_prctl,
    Sysno::brk,
    Sysno::chdir,
    Sysno::execve,
    Sysno::getcwd,
    Sysno::getegid,
    Sysno::geteuid,
    Sysno::getgid,
    Sysno::getpid,
    Sysno::getppid,
    Sysno::gettid,
    Sysno::getuid,
    Sysno::lseek,
    Sysno::madvise,
    Sysno::mprotect,
    Sysno::mremap,
    Sysno::munmap,
    Sysno::prctl,
    Sysno::prlimit64,
    Sysno::rt_sigaction,
    Sysno::rt_sigprocmask,
    Sysno::rt_sigreturn,
    Sysno::set_robust_list,
    Sysno::set_tid_address,
    Sysno::setpgid,
    Sysno::sigaltstack,
    Sysno::umask,
    Sysno::uname,
];

/// A descriptor that a shell or a CI system has leaked would reach all guests, and change the run. The supervisor must not
/// have opened any yet.
pub(super) fn close_inherited_descriptors() -> Result<()> {
    let mut descriptors = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        descriptors.push(entry?.file_name().to_string_lossy().parse::<RawFd>()?);
    }

    for descriptor in descriptors.into_iter().filter(|it| *it > libc::STDERR_FILENO) {
        match nix::unistd::close(descriptor) {
            // The listing included its own descriptor.
            Ok(()) | Err(Errno::EBADF) => {}
            Err(error) => return Err(error).context("failed to close an inherited descriptor"),
        }
    }
    Ok(())
}

pub(super) fn prepare(cpu: Option<usize>) -> Result<()> {
    // Hides the machine's CPUs and cgroups.
    mount_tmpfs(Path::new("/sys"), 4096, MsFlags::MS_RDONLY)?;
    rustix::system::sethostname(b"localhost")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));

    // The supervisor has a duplicate of every file that a guest has open.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;

    pin_to_one_cpu(cpu)
}

/// Only one thread runs at a time, and waking one on another CPU costs several times more.
fn pin_to_one_cpu(index: Option<usize>) -> Result<()> {
    let allowed = sched_getaffinity(None)?;
    let allowed = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)));

    let mut only = CpuSet::new();
    only.set(index.map_or_else(sched_getcpu, |index| allowed[index % allowed.len()]));
    Ok(sched_setaffinity(None, &only)?)
}

pub(super) fn mount_tmpfs(path: &Path, bytes: u64, flags: MsFlags) -> Result<()> {
    let options = format!("size={bytes},nr_inodes=1m,mode=755");

    mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(options.as_str()))
        .with_context(|| format!("failed to mount a tmpfs on {}", path.display()))
}

fn link_program(program: &Path, name: &str) -> Result<PathBuf> {
    let link = Path::new(SCRATCH_DIRECTORY).join(name);

    std::os::unix::fs::symlink(program, &link)?;
    Ok(link)
}

fn seccomp_filter() -> Result<BpfProgram> {
    let mut rules =
        BTreeMap::from_iter(UNTRACED_CALLS.iter().map(|call| (call.id().into(), Vec::new())));

    // With debug assertions, Rust makes this call before each `close`.
    let gets_flags =
        SeccompCondition::new(1, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, libc::F_GETFD as u64)?;
    rules.insert(Sysno::fcntl.id().into(), vec![SeccompRule::new(vec![gets_flags])?]);

    let filter = SeccompFilter::new(
        rules,
        SeccompAction::Trace(0),
        SeccompAction::Allow,
        TargetArch::x86_64,
    )?;
    Ok(BpfProgram::try_from(filter)?)
}

/// Returns the pid of the guest, which stops before its first instruction.
pub(super) fn spawn_guest(simulation: &Simulation) -> Result<i32> {
    let filter = seccomp_filter()?;

    let mut command = Command::new(link_program(&simulation.program, "test")?);
    command.args(&simulation.arguments).current_dir(SCRATCH_DIRECTORY).stdout(io::stderr());
    command.env_clear().envs(&simulation.environment);
    command.envs([("PATH", "/usr/bin:/bin"), ("TMPDIR", SCRATCH_DIRECTORY), ("TZ", "UTC0")]);
    // Hides the machine's CA certificates.
    command.envs([("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "/sys")]);
    command.env(SEED_VARIABLE, simulation.seed.to_string());
    if let Some(binary) = &simulation.binary {
        command.env(BINARY_VARIABLE, link_program(binary, "ottla")?);
    }

    let confine = move || {
        let limit = |value| Rlimit { current: Some(value), maximum: Some(value) };
        setrlimit(Resource::Nofile, limit(DESCRIPTOR_LIMIT))?;
        setrlimit(Resource::Stack, limit(STACK_BYTES))?;
        setrlimit(Resource::Core, limit(0))?;

        rustix::thread::clear_ambient_capability_set()?;
        personality::set(Persona::ADDR_NO_RANDOMIZE)?;
        nix::sys::ptrace::traceme()?;
        seccompiler::apply_filter(&filter).map_err(|_| io::Error::last_os_error())
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(confine) };

    Ok(command.spawn().context("failed to start the guest under ptrace")?.id() as i32)
}
