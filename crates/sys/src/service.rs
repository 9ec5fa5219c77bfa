//! Sends notifications to systemd, and lists the running processes.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;

/// Sends lines such as `READY=1` to the service manager, like sd_notify(3). Does nothing if there is no service
/// manager.
///
/// # Errors
/// The socket named by `NOTIFY_SOCKET` does not exist or does not accept the message in time.
pub fn tell_service_manager(state: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?
        }
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(std::time::Duration::from_secs(5)))?;
    socket.send_to_addr(state.as_bytes(), &address).map(drop)
}

/// A process running on this machine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RunningProgram {
    /// The process id.
    pub pid: u32,
    /// The command line, starting with the program.
    pub arguments: Vec<String>,
    /// A path to the process's working directory.
    pub directory: PathBuf,
}

/// Lists the processes that are visible to this process.
///
/// # Errors
/// `/proc` is not available, as on systems other than Linux.
pub fn running_programs() -> io::Result<Vec<RunningProgram>> {
    let found = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let arguments =
            String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect();
        Some(RunningProgram { pid, arguments, directory: entry.path().join("cwd") })
    });
    Ok(found.collect())
}
