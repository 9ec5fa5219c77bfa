//! Safe interfaces to the Linux features that Ottla needs and the standard library lacks.
//!
//! All OS-specific code is in this crate, with simple fallbacks for other systems, so that no other crate needs a
//! `cfg`. Rustix wraps the system calls; unsafe code appears only in `memory.rs`, `mapped_file.rs`, `lock.rs`,
//! `host_name.rs`, `file_system.rs`, `socket.rs` and `gss/`, with a justification at each call.
//!
//! This crate contains no policy. Its only state is the addresses of mapped files, the hook for blocking calls, the
//! names of Kerberos ticket caches and, in a simulation, the scheduler.

#![doc = include_str!("../README.md")]

pub mod blocking;
pub mod essential;
pub mod threads;

mod aligned_buffer;
mod child;
mod confine;
mod cpu_times;
mod deprecated;
mod file;
mod file_system;
mod gss;
mod host_name;
#[cfg(target_os = "linux")]
mod kernel;
mod lock;
mod mapped_file;
mod memory;
mod port;
mod prefix_sync;
mod priority;
mod process;
mod random;
mod service;
mod socket;
mod socket_watch;
mod space;

pub use aligned_buffer::AlignedBuffer;
pub use child::{ProcessSignal, kill_on_parent_exit, send_signal};
pub use confine::{confine_process, own_executable};
pub use cpu_times::{CpuTimes, cpu_times};
pub use deprecated::*;
pub use file::{
    is_resident, is_writable, make_resident, open_for_direct_io, open_without_atime, sendfile,
    write_all_at,
};
pub use file_system::{
    check_write_errors, device_id, drop_page_cache, start_writeback, supports_file_system_sync,
    sync_file_system, write_back_prefix,
};
pub use gss::{GssContext, GssCredential, GssError, GssSource, GssStep, gss_default_realm};
pub use host_name::canonical_host_name;
pub use lock::lock_exclusive;
pub use mapped_file::MappedFile;
pub use memory::{limit_retained_memory, memory_max, release_free_memory};
pub use port::{ConnectionOwner, PortHolder, find_connection_owner, port_holder};
pub use prefix_sync::{is_on_write_through_device, prefix_sync_alignment, sync_prefix};
pub use priority::lower_thread_priority;
pub use process::{
    BlockedThreads, OpenFiles, ProcessUsage, blocked_threads, is_near_open_files_max, mappings_max,
    open_files, open_files_max, process_usage, raise_open_files_max,
};
pub use random::random_bytes;
pub use service::{RunningProgram, running_programs, tell_service_manager};
pub use socket::{receive, set_receive_low_watermark};
pub use socket_watch::SocketWatch;
pub use space::{DiskSpace, allocate, disk_space, writable_space};
