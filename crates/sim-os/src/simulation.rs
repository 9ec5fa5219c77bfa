//! Starts the current test again under a supervisor, and reports the result.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::is_simulated;

/// Holds the [`Simulation`] as JSON in the supervisor's process.
const SUPERVISOR_VARIABLE: &str = "OTTLA_SIM_SUPERVISOR";
pub(crate) const SEED_VARIABLE: &str = "OTTLA_SEED";
pub(crate) const BINARY_VARIABLE: &str = "OTTLA_BIN";
const MUTANT_VARIABLE: &str = "OTTLA_MUTANT_SWITCHES";

/// Precedes the [`Summary`] in the supervisor's stdout, to which the test harness writes too.
pub(crate) const SUMMARY_PREFIX: &str = "simulation summary: ";

/// One run of the current test, which must call [`enter`] first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Simulation {
    /// Determines every scheduling decision, delay and random byte.
    pub seed: u64,
    /// The guest's environment. It inherits only the switches of `cargo xtask mutants`.
    pub environment: BTreeMap<String, String>,
    /// The guest finds this program through `OTTLA_BIN`, under a path that is the same in every run. The length of a
    /// path affects addresses, and those affect the fairness of locks.
    pub binary: Option<PathBuf>,
    /// A file for one line per system call, by default `OTTLA_TRACE`. Tracing does not change the run.
    pub trace: Option<PathBuf>,
    /// If the run fails, this file gets the stderr of the processes that the guest has started.
    pub failure_log: Option<PathBuf>,
    /// The index of the CPU to run on, among the allowed ones. By default, the CPU on which the supervisor starts.
    pub cpu: Option<usize>,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
}

/// The result of a run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What the supervisor has observed.
    pub summary: Summary,
    /// The guest's stdout and stderr.
    pub output: String,
}

/// The part of a result that is the same in each replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// Why the run failed: the guest's exit status, a deadlock, or a call that is not simulated.
    pub failure: Option<String>,
    /// Covers the time, thread and kind of each system call, its result if it is simulated, and all bytes written.
    pub hash: u64,
    /// The simulated duration.
    pub elapsed: Duration,
    /// The number of intercepted system calls.
    pub calls: u64,
}

impl Simulation {
    /// Must be called on the test's own thread, which has the test's name.
    pub fn of_current_test(seed: u64) -> Result<Self> {
        let thread = std::thread::current();
        let test = thread.name().context("a simulation must be created on the test's thread")?;

        Self::of_test(test, seed)
    }

    /// Runs another test of the current program.
    pub fn of_test(test: &str, seed: u64) -> Result<Self> {
        let arguments = [test, "--exact", "--include-ignored", "--nocapture", "--quiet"];

        Ok(Self {
            seed,
            environment: BTreeMap::from([(
                MUTANT_VARIABLE.to_owned(),
                std::env::var(MUTANT_VARIABLE).unwrap_or_default(),
            )]),
            binary: std::env::var_os(BINARY_VARIABLE).map(std::path::absolute).transpose()?,
            trace: std::env::var_os("OTTLA_TRACE").map(std::path::absolute).transpose()?,
            failure_log: None,
            cpu: None,
            program: std::env::current_exe()?,
            arguments: arguments.map(str::to_owned).into(),
        })
    }

    fn test(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// Runs until the guest exits. A failure of the guest is part of the report.
    pub fn run(&self) -> Result<Report> {
        let finished = in_namespaces()
            .arg(&self.program)
            .args(&self.arguments)
            .env(SUPERVISOR_VARIABLE, serde_json::to_string(self)?)
            .output()
            .context("failed to run unshare")?;

        let output = String::from_utf8_lossy(&finished.stderr).into_owned();
        let stdout = String::from_utf8_lossy(&finished.stdout);
        let (_, summary) = stdout.split_once(SUMMARY_PREFIX).with_context(|| {
            format!("the supervisor of seed {} ended with {}: {output}", self.seed, finished.status)
        })?;

        Ok(Report { summary: serde_json::from_str(summary)?, output })
    }

    /// Runs the seed again. If the result differs from `first`, the error has the first call that differs between two
    /// more runs.
    pub fn check_replay(&self, first: &Summary) -> Result<()> {
        let second = self.run()?.summary;
        ensure!(
            second == *first,
            "seed {} does not replay: {first:?}, then {second:?}\n{}",
            self.seed,
            first_difference(&self.run_with_trace()?, &self.run_with_trace()?)
        );
        Ok(())
    }

    fn run_with_trace(&self) -> Result<String> {
        let name = format!("ottla-trace-{}-{:?}", std::process::id(), std::thread::current().id());
        let path = std::env::temp_dir().join(name);
        Self { trace: Some(path.clone()), ..self.clone() }.run()?;

        let trace = std::fs::read_to_string(&path)?;
        std::fs::remove_file(path)?;
        Ok(trace)
    }
}

fn first_difference(one: &str, other: &str) -> String {
    match one.lines().zip(other.lines()).find(|(one, other)| one != other) {
        Some((one, other)) => format!("first difference:\n  {one}\n  {other}"),
        None => "two more runs had equal traces".to_owned(),
    }
}

/// Namespaces give each run the same pids and paths, and no real network. They vanish with their mounts and processes
/// when the supervisor exits, which it does if its caller dies.
fn in_namespaces() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]);
    command.args(["--user", "--map-user=1000", "--map-group=1000", "--keep-caps"]);
    command.args(["--pid", "--mount", "--net", "--uts", "--fork", "--kill-child", "--mount-proc"]);
    command.stdin(Stdio::null());
    command
}

/// Fails with the reason if this machine cannot run simulations.
pub fn check_support() -> Result<()> {
    ensure!(cfg!(all(target_os = "linux", target_arch = "x86_64")), "it needs Linux on x86-64");

    let program = std::env::current_exe()?;
    ensure!(!program.starts_with("/dev/shm"), "it hides /dev/shm, which contains the test");

    let ptrace_scope = std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope");
    ensure!(!ptrace_scope.is_ok_and(|scope| scope.trim() == "3"), "it needs ptrace");

    // In the namespace, root loses its access to the directories of other users.
    let probe = in_namespaces().arg("ls").arg(program).output().context("it needs util-linux")?;
    ensure!(
        probe.status.success(),
        "it must run the test in a user namespace: {}",
        String::from_utf8_lossy(&probe.stderr).trim()
    );
    Ok(())
}

/// Returns true, and reports the test as skipped, if this machine cannot run simulations.
#[allow(clippy::print_stderr, reason = "the test runner collects the skipped tests")]
pub fn skip_if_unsupported() -> bool {
    check_support().inspect_err(|reason| eprintln!("SKIPPED simulation: {reason:#}")).is_err()
}

/// Returns the seed in the guest, and `None` in the original test process. In the supervisor, it does not return.
pub fn enter() -> Result<Option<u64>> {
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    if let Ok(simulation) = std::env::var(SUPERVISOR_VARIABLE) {
        crate::supervisor::run(&serde_json::from_str(&simulation)?)?;
        std::process::exit(0);
    }

    if !is_simulated() {
        return Ok(None);
    }
    Ok(Some(std::env::var(SEED_VARIABLE)?.parse()?))
}

/// Runs the body of the current test in `seeds` simulations, and replays the last. It must be the test's only statement.
///
/// `OTTLA_SEED` sets the first seed, and `OTTLA_CASES` their number.
pub fn simulate(seeds: u64, body: impl FnOnce() -> Result<()>) -> Result<()> {
    if enter()?.is_some() {
        return body();
    }
    if skip_if_unsupported() {
        return Ok(());
    }

    let mut simulation = Simulation::of_current_test(1)?;
    let summary = run_seeds(&mut simulation, seeds, "cargo xtask test --package sim-os")?;
    simulation.check_replay(&summary)
}

/// Runs the current test in a simulation, with `binary` as `OTTLA_BIN`. Returns false if the caller must run the test's
/// body itself: in that simulation, on a machine that supports none, and if `OTTLA_REAL_KERNEL` is set.
///
/// A failure leaves a log in `log_directory`. Followed by the test's name, `command` runs the test again.
#[allow(clippy::print_stderr, reason = "a failure on the real kernel cannot be replayed")]
pub fn rerun_simulated(binary: &Path, log_directory: &Path, command: &str) -> Result<bool> {
    if enter()?.is_some() || std::env::var_os("OTTLA_REAL_KERNEL").is_some() {
        return Ok(false);
    }
    if let Err(reason) = check_support() {
        eprintln!(
            "running on the real kernel, because the simulation is not supported: {reason:#}"
        );
        return Ok(false);
    }

    std::fs::create_dir_all(log_directory)?;

    let mut simulation = Simulation::of_current_test(1)?;
    simulation.binary = Some(std::path::absolute(binary)?);
    simulation.failure_log =
        Some(log_directory.join(simulation.test().replace("::", "-") + ".log"));

    run_seeds(&mut simulation, 1, command)?;
    Ok(true)
}

/// Leaves the last seed in `simulation`, and returns its summary.
fn run_seeds(simulation: &mut Simulation, seeds: u64, command: &str) -> Result<Summary> {
    let number = |name, default| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let first_seed = number(SEED_VARIABLE, 1)?;

    let mut last = None;
    for seed in first_seed..first_seed + number("OTTLA_CASES", seeds)? {
        simulation.seed = seed;

        let Report { summary, output } = simulation.run()?;
        if let Some(failure) = &summary.failure {
            let logs = simulation
                .failure_log
                .as_ref()
                .map(|path| format!("node logs: {}\n", path.display()));
            anyhow::bail!(
                "{output}\n{failure}\n{}reproduce with: {SEED_VARIABLE}={seed} {command} {}",
                logs.unwrap_or_default(),
                simulation.test()
            );
        }
        ensure!(!output.contains("SKIPPED"), "the test cannot run in a simulation: {output}");
        last = Some(summary);
    }
    last.context("OTTLA_CASES must be at least 1")
}
