//! This package exists for its manifest, which has the dependencies of the server.
//!
//! Cargo resolves features over all selected packages, but compiles only the selected targets. `xtask` therefore adds
//! this package to its selections, and never selects its target. Any crate is then compiled with the features that it
//! has in the server, and only once.

fn main() {}
