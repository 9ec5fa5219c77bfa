//! Moves a scripted test onto the simulated kernel. The fault tests include this file too.

/// As a test's first statement, runs it on the simulated kernel, where waiting takes no real time, and a seed replays a
/// failure. Where that is not supported, the test runs on the real kernel, or with `only` is skipped.
macro_rules! simulated {
    (only) => {
        simulated!();
        if !ottla_sim_os::is_simulated() {
            eprintln!("SKIPPED scenario: it needs the simulated kernel");
            return Ok(());
        }
    };
    () => {
        if crate::simulated::rerun()? {
            return Ok(());
        }
    };
}

/// Returns false if this process must run the test's body.
pub(crate) fn rerun() -> anyhow::Result<bool> {
    if ottla_sim_os::is_simulated() {
        ottla_testkit::poll_rarely();
    }

    let suite = if env!("CARGO_CRATE_NAME") == "node" { "nodes" } else { "faults" };
    ottla_sim_os::rerun_simulated(
        &ottla_testkit::select_ottla_binary(env!("CARGO_BIN_EXE_ottla")),
        concat!(env!("CARGO_TARGET_TMPDIR"), "/sim").as_ref(),
        &format!("cargo xtask test --package server --suite {suite}"),
    )
}
