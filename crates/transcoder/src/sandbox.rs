//! Runs work on untrusted input in a child process, so that a stack overflow, an endless loop or a huge allocation
//! ends only that process.
//!
//! The child is this program, started with [`SANDBOX_ARGUMENT`]. Its standard input and output are one socket. Each
//! request and each response on it is a big-endian 32-bit length and that many bytes.

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The first argument of the child process, which is followed by its parent's process id.
pub const SANDBOX_ARGUMENT: &str = "--console-decoder";

pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The child's memory limit, or a quarter of the machine's or the container's memory if that is less.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
const MEMORY_DIVISOR: u64 = 4;
/// The parsers of schemas and records are recursive. Pages of the stack that are never touched cost nothing.
pub(crate) const STACK_BYTES: usize = 16 << 20;
const NICE_STEPS: u8 = 5;

/// A child process, which is killed when this is dropped.
pub(crate) struct Sandbox {
    child: Child,
    stream: UnixStream,
}

/// Why a call has no response. The process cannot be used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SandboxFailure {
    TimedOut,
    Crashed,
}

impl Sandbox {
    /// Must be called on a thread that outlives the result, because the kernel kills the child when that thread ends.
    pub(crate) fn start() -> io::Result<Self> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        let stream = UnixStream::from_std(own)?;

        // The environment may hold secrets.
        let child = Command::new(ottla_sys::own_executable()?)
            .arg0("ottla")
            .args([SANDBOX_ARGUMENT, &std::process::id().to_string()])
            .env_clear()
            .envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)))
            .stdin(OwnedFd::from(other.try_clone()?))
            .stdout(OwnedFd::from(other))
            .stderr(Stdio::null())
            .spawn()?;

        Ok(Self { child, stream })
    }

    /// Sends a request that consists of `parts`, and returns the response. After a failure or a cancelled call, the
    /// sandbox must be dropped.
    pub(crate) async fn call(
        &mut self,
        parts: &[&[u8]],
        timeout: Duration,
    ) -> Result<Vec<u8>, SandboxFailure> {
        let exchange = async {
            self.stream.write_all(&frame(parts)?).await?;

            let mut response = vec![0; checked_length(self.stream.read_u32().await?)?];
            self.stream.read_exact(&mut response).await?;
            io::Result::Ok(response)
        };

        let result = tokio::time::timeout(timeout, exchange).await;
        result.map_err(|_| SandboxFailure::TimedOut)?.map_err(|_| SandboxFailure::Crashed)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // These fail only if the process has already been reaped. It does no disk I/O that could delay its exit.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The child's side: limits this process, and passes each request to `handle` until the parent closes the socket.
pub(crate) fn serve(
    parent: u32,
    mut handle: impl FnMut(&[u8]) -> Vec<u8> + Send + 'static,
) -> io::Result<()> {
    match ottla_sys::kill_on_parent_exit(parent) {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
        _ => {}
    }

    let share = ottla_sys::memory_max().map_or(u64::MAX, |bytes| bytes / MEMORY_DIVISOR);
    ottla_sys::confine_process(MEMORY_BYTES_MAX.min(share))?;

    let worker = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        // A security policy may deny this, and the timeouts hold without it.
        let _ = ottla_sys::lower_thread_priority(NICE_STEPS);
        let mut input = io::stdin().lock();
        let mut output = io::stdout().lock();

        loop {
            let mut length = [0; 4];
            match input.read_exact(&mut length) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                other => other?,
            }

            let mut request = vec![0; checked_length(u32::from_be_bytes(length))?];
            input.read_exact(&mut request)?;

            output.write_all(&frame(&[&handle(&request)])?)?;
            output.flush()?;
        }
    })?;

    worker.join().unwrap_or_else(|_| Err(io::Error::other("the transcoder has panicked")))
}

fn frame(parts: &[&[u8]]) -> io::Result<Vec<u8>> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let prefix = u32::try_from(length).map_err(io::Error::other)?;

    let mut frame = Vec::with_capacity(4 + checked_length(prefix)?);
    frame.extend(prefix.to_be_bytes());
    parts.iter().for_each(|part| frame.extend_from_slice(part));
    Ok(frame)
}

fn checked_length(length: u32) -> io::Result<usize> {
    let length = usize::try_from(length).ok().filter(|length| *length <= MESSAGE_BYTES_MAX);
    length.ok_or_else(|| io::Error::other("the message is too large"))
}
