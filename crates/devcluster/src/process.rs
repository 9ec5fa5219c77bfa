//! A dev cluster node, running as a child process.
//!
//! The parent normally stops the node with SIGTERM. As a fallback, the kernel kills the node when the thread that
//! started it exits, so only the main thread may start nodes.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ottla_net::Endpoint;
use ottla_sys::{ProcessSignal, send_signal};

use crate::plan::NodeSpec;
use crate::sync_delay::write_sync_delay;

/// Timeout of one readiness check.
const READY_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How many bytes from the end of the log to include in an error message.
const LOG_TAIL_BYTES: usize = 2000;

/// A node and its process.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) spec: NodeSpec,
    /// Extra delay added to each fsync.
    pub(crate) sync_delay: Duration,
    child: Option<Child>,
    paused: bool,
}

impl NodeProcess {
    /// Creates a node without starting it.
    pub(crate) fn new(spec: NodeSpec) -> Self {
        Self { spec, sync_delay: Duration::ZERO, child: None, paused: false }
    }

    /// Starts the process and returns its ID. Must be called on the main thread.
    pub(crate) fn start(&mut self) -> io::Result<u32> {
        // `/proc/self/exe` refers to the running program even after a rebuild has replaced its file.
        let self_exe = Path::new("/proc/self/exe");
        self.start_program(&if self_exe.exists() {
            self_exe.to_owned()
        } else {
            std::env::current_exe()?
        })
    }

    /// Like [`Self::start`], but with the given `ottla` binary.
    pub(crate) fn start_program(&mut self, program: &Path) -> io::Result<u32> {
        if self.child.is_some() {
            return Err(io::Error::other("already running"));
        }

        let log = File::options().create(true).append(true).open(self.spec.log_file())?;
        let mut command = Command::new(program);
        std::os::unix::process::CommandExt::arg0(&mut command, "ottla");
        command.arg("server").arg(self.spec.properties_file());
        command.args(["--parent", &std::process::id().to_string()]);

        // `KAFKA_*` variables would override the node's properties file.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"KAFKA_") {
                command.env_remove(name);
            }
        }

        // Use a separate process group, so that Ctrl-C reaches only the parent, which then stops the nodes.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);

        // Pipe standard input, over which `set_sync_delay` sends the fsync delay to the node.
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let pid = child.id();
        self.child = Some(child);

        if !self.sync_delay.is_zero() {
            self.set_sync_delay(self.sync_delay)?;
        }
        Ok(pid)
    }

    /// Adds a delay to each fsync. The setting persists across restarts.
    pub(crate) fn set_sync_delay(&mut self, delay: Duration) -> io::Result<()> {
        self.sync_delay = delay;
        let input = self.child.as_mut().and_then(|child| child.stdin.as_mut());
        // A node that is stopped, or has just exited, receives the delay when it starts.
        match input.map(|input| write_sync_delay(input, delay)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn send_signal(&mut self, signal: ProcessSignal) -> io::Result<()> {
        let pid = self.pid().ok_or_else(|| io::Error::other("not running"))?;
        send_signal(pid, signal)?;
        match signal {
            ProcessSignal::Pause => self.paused = true,
            ProcessSignal::Continue => self.paused = false,
            _ => {}
        }
        Ok(())
    }

    /// Kills the process and blocks briefly until it has exited.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        let mut child = self.child.take().ok_or_else(|| io::Error::other("not running"))?;
        self.paused = false;
        child.kill()?;
        child.wait().map(|_| ())
    }

    /// Reaps the process and returns its exit status; `None` if it is still running or has already been reaped.
    pub(crate) fn take_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok().flatten()?;
        self.child = None;
        self.paused = false;
        Some(status)
    }

    /// The process ID, if the node is running.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The state as shown in text and JSON output.
    pub(crate) fn state(&self) -> &'static str {
        match (&self.child, self.paused) {
            (None, _) => "stopped",
            (Some(_), true) => "paused",
            (Some(_), false) => "running",
        }
    }

    /// Whether the node's readiness check succeeds.
    pub(crate) async fn is_ready(&self) -> bool {
        let url = format!("http://127.0.0.1:{}/readyz", self.spec.http_port);
        let Ok(endpoint) = Endpoint::parse(&url) else { return false };
        matches!(tokio::time::timeout(READY_CHECK_TIMEOUT, endpoint.get()).await, Ok(Ok(_)))
    }

    /// The last part of the node's output.
    pub(crate) fn log_tail(&self) -> String {
        let log = std::fs::read(self.spec.log_file()).unwrap_or_default();
        let from = log.len().saturating_sub(LOG_TAIL_BYTES);
        String::from_utf8_lossy(log.get(from..).unwrap_or_default()).trim_end().to_owned()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // `kill` fails if the node is not running, which is fine.
        let _ = self.kill();
    }
}
