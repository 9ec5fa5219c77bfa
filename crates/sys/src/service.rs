//! A process among the others of its machine: messages to systemd, and the programs that run.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;

/// Sends lines such as `READY=1` to the service manager, as sd_notify(3) does. Without one it does nothing.
///
/// # Errors
/// `NOTIFY_SOCKET` names no socket that takes the message now.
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

/// A process of this machine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RunningProgram {
    /// Its id.
    pub pid: u32,
    /// Its command line, the program first.
    pub arguments: Vec<String>,
    /// A path to its working directory.
    pub directory: PathBuf,
}

/// The processes that this one may see.
///
/// # Errors
/// There is no `/proc`, as outside Linux.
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
