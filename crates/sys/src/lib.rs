//! Safe interfaces to the Linux features that Ottla needs and the standard library lacks.
//!
//! All OS-specific code is in this crate, with simple fallbacks for other systems, so that no other crate needs a
//! `cfg`. Rustix wraps the system calls; unsafe code appears only in `memory.rs`, `map.rs`, `lock.rs` and `gss/`, with
//! a justification at each call.
//!
//! This crate contains no policy. Its only state is the addresses of mapped files and, in a simulation, the scheduler.

#![doc = include_str!("../README.md")]

pub mod threads;

mod child;
mod file;
mod gss;
mod lock;
mod map;
mod memory;
mod port;
mod process;
mod random;
mod service;
mod space;

pub use child::{ProcessSignal, end_with_parent, send_signal};
pub use file::{
    is_resident, is_writable, make_resident, open_for_blocks, open_for_reads, sendfile,
    write_all_at,
};
pub use gss::{GssContext, GssCredential, GssError, GssSource, GssStep, gss_default_realm};
pub use lock::lock_exclusive;
pub use map::MappedFile;
pub use memory::{memory_max, release_free_memory};
pub use port::{ConnectionOwner, PortHolder, connected_process, port_holder};
pub use process::{
    OpenFiles, ProcessUsage, is_near_open_files_max, open_files, open_files_max, process_usage,
    raise_open_files_max,
};
pub use random::random_bytes;
pub use service::{RunningProgram, running_programs, tell_service_manager};
pub use space::{DiskSpace, allocate, disk_space, writable_space};

/// Deprecated alias of [`ProcessSignal`]; a re-export, so that its variants can still be imported.
#[deprecated(since = "0.1.2", note = "renamed to `ProcessSignal`")]
#[doc(hidden)]
pub use ProcessSignal as Notice;

/// Deprecated alias of [`send_signal`].
#[deprecated(since = "0.1.2", note = "renamed to `send_signal`")]
pub fn notify(pid: u32, notice: ProcessSignal) -> std::io::Result<()> {
    send_signal(pid, notice)
}

#[deprecated(since = "0.1.2", note = "renamed to `ConnectionOwner`")]
#[doc(hidden)]
pub use ConnectionOwner as NearEnd;
