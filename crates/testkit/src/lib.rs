//! Test helpers: reproducible seeds, waits with timeouts, and Ottla or Apache Kafka as child processes.
//!
//! Not part of any release. Tests of any crate may use it. Of Ottla it uses only the schema tables and their reader, so it
//! controls the `ottla` binary and Apache Kafka only as a user would: through files, arguments, signals and sockets.
#![allow(clippy::print_stderr, reason = "reports failing seeds and missing peers")]
#![allow(
    clippy::indexing_slicing,
    reason = "parses only output from the kernel and our own programs"
)]

mod binary;
mod cluster;
pub mod codec;
mod descriptors;
mod dev;
mod disk_errors;
mod disk_filler;
mod dump;
mod files;
mod http;
mod hung_disk;
mod identity_provider;
mod java;
mod json_client;
mod memory;
mod node;
mod node_set;
mod peer;
mod ports;
mod power_cut_disk;
mod probe;
mod process;
mod seed;
mod shell;
mod small_disk;
mod system_calls;
mod temp_dir;
mod tls_stores;
mod tracer;
mod usage;
mod wait;
pub mod wire;

pub use binary::{ottla_binary, select_ottla_binary, set_ottla_binary};
pub use cluster::{Cluster, PartitionState, run_ottla_at};
pub use descriptors::{DescriptorLimit, raise_own_descriptor_limit};
pub use dev::DevNode;
pub use disk_errors::{DiskCall, DiskFault, fail_disk_call};
pub use disk_filler::{DiskFiller, free_bytes};
pub use dump::{FieldEncoding, check_example, hex_dump};
pub use files::{copy_tree, files_below, matching_files, paths_below};
pub use http::{http_exchange, http_get};
pub use hung_disk::HungDisk;
pub use identity_provider::IdentityProvider;
pub use java::{Java, ProgramOutput, run_with_timeout};
pub use json_client::JsonClient;
pub use memory::{AllocationStats, CountingAllocator};
pub use node::{CLUSTER_ID, Node, NodeKind, NodeOptions};
pub use node_set::{NodeSet, NodeSetBuilder, Role};
pub use peer::{is_ci, peer_path, peers_dir, report_skip, set_peers_dir};
pub use ports::{free_address, free_port};
pub use power_cut_disk::{PowerCutDisk, PowerCutFileSystem};
pub use probe::responds_to_api_versions;
pub use process::{Process, send_signal};
pub use rustix::process::Signal;
pub use seed::{Random, ReplayHint, case_count, is_short_run, scaled, seed};
pub use shell::Shell;
pub use small_disk::SmallDisk;
pub use system_calls::{SystemCalls, count_system_calls};
pub use temp_dir::TempDir;
pub use tls_stores::tls_store_path;
pub use usage::{ResourceUsage, thread_cpu_times};
pub use wait::{poll_rarely, wait_for, wait_until};
