//! Runs a test and all programs that it starts on a simulated Linux, reproducibly from a seed.
//!
//! The programs are unmodified. A supervisor traces their system calls, runs one thread at a time, and simulates time,
//! randomness, futexes, the network and the durability of files. docs/decisions/simulation.md has the design.
//!
//! A test binary plays three roles, in three processes: it starts a [`Simulation`], it is the supervisor, and it is the
//! first simulated process (the guest). [`enter`] selects the role.

mod control;
mod simulation;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod supervisor;

pub use control::{Control, DiskState, Hang, HostId, LinkState, is_simulated};
pub use simulation::{
    Report, Simulation, Summary, check_support, enter, rerun_simulated, simulate,
    skip_if_unsupported,
};
