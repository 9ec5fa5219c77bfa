//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::SocketAddrV4;
use std::path::Path;

use crate::{
    ConnectionOwner, ProcessSignal, find_connection_owner, kill_on_parent_exit, open_for_direct_io,
    open_without_atime, send_signal,
};

// Enum variants cannot be imported through a type alias, so these are re-exports, which cause no warning.
#[deprecated(since = "0.1.2", note = "renamed to `ConnectionOwner`")]
#[doc(hidden)]
pub use crate::ConnectionOwner as NearEnd;
#[deprecated(since = "0.1.2", note = "renamed to `ProcessSignal`")]
#[doc(hidden)]
pub use crate::ProcessSignal as Notice;

/// Deprecated alias of [`find_connection_owner`].
#[deprecated(since = "0.1.2", note = "renamed to `find_connection_owner`")]
#[doc(hidden)]
pub fn connected_process(
    near: SocketAddrV4,
    far: SocketAddrV4,
    candidates: &[u32],
) -> io::Result<ConnectionOwner> {
    find_connection_owner(near, far, candidates)
}

/// Deprecated alias of [`kill_on_parent_exit`].
#[deprecated(since = "0.1.2", note = "renamed to `kill_on_parent_exit`")]
#[doc(hidden)]
pub fn end_with_parent(parent: u32) -> io::Result<()> {
    kill_on_parent_exit(parent)
}

/// Deprecated alias of [`open_for_direct_io`].
#[deprecated(since = "0.1.2", note = "renamed to `open_for_direct_io`")]
#[doc(hidden)]
pub fn open_for_blocks(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    open_for_direct_io(options, path)
}

/// Deprecated alias of [`open_without_atime`].
#[deprecated(since = "0.1.2", note = "renamed to `open_without_atime`")]
#[doc(hidden)]
pub fn open_for_reads(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    open_without_atime(options, path)
}

/// Deprecated alias of [`send_signal`].
#[deprecated(since = "0.1.2", note = "renamed to `send_signal`")]
pub fn notify(pid: u32, notice: ProcessSignal) -> io::Result<()> {
    send_signal(pid, notice)
}
