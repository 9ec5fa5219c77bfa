//! The state of the simulated kernel, and the step that runs one thread or handles one system call.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use fastrand::Rng;
use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::WaitStatus;

use super::allocations::Allocator;
use super::calls::{CallError, Outcome};
use super::disk::Disk;
use super::network::Network;
use super::objects::Objects;
use super::process::{self, PendingCall, Process, Thread};
use super::rare_changes::RareChanges;
use super::sandbox::{self, SCRATCH_DIRECTORY};
use super::scheduler::{Scheduler, Step, WaitKey};
use super::trace::Trace;
use super::tracee::{Call, Tid};
use crate::control::CONTROL_DEVICE;
use crate::{Hang, HostId, Simulation};

/// 2030-01-01 at midnight in UTC, so that the time of day in a log is the time in the trace.
const START_TIME: Duration = Duration::from_secs(1_893_456_000);

/// The monotonic clock at the start of a run.
const UPTIME: Duration = Duration::from_secs(1000);

/// A thread reads the clock fewer times than this before it stops, which lets time pass and other threads run.
const CLOCK_READ_BUDGET: u64 = 48;

/// Ends a guest that waits for ever while timers keep firing.
const TIME_LIMIT: Duration = Duration::from_secs(2 * 3600);

const SCRATCH_BYTES: u64 = 4 << 30;

pub(super) struct Kernel {
    pub(super) scheduler: Scheduler,
    pub(super) random: Rng,
    pub(super) trace: Trace,
    pub(super) threads: BTreeMap<Tid, Thread>,
    pub(super) processes: BTreeMap<Tid, Process>,
    pub(super) objects: Objects,
    pub(super) network: Network,
    pub(super) disks: Vec<Disk>,
    pub(super) hang: Option<Hang>,
    pub(super) power_cuts: BTreeMap<HostId, u32>,
    pub(super) rare_changes: RareChanges,
    /// The wall clock at simulated time zero.
    pub(super) wall_clock_offset: Duration,
    pub(super) clock_lags: BTreeMap<HostId, Duration>,
    /// The thread whose next clock read fails.
    pub(super) failing_clock: Option<Tid>,
    pub(super) guest: Tid,
    pub(super) guest_exit_code: Option<i32>,
}

impl Kernel {
    pub(super) fn boot(simulation: &Simulation) -> Result<Self> {
        let mut random = Rng::with_seed(simulation.seed);
        let trace = Trace::create(simulation.trace.as_deref())?;

        sandbox::prepare(simulation.cpu)?;
        let scratch = Disk::mount(0, Path::new(SCRATCH_DIRECTORY), SCRATCH_BYTES, random.fork())?;
        std::fs::write(CONTROL_DEVICE, "")?;

        let guest = Tid(sandbox::spawn_guest(simulation)?);
        guest.wait()?;
        guest.trace_descendants()?;

        let mut kernel = Self {
            scheduler: Scheduler::new(random.fork()),
            network: Network::new(&mut random),
            random,
            trace,
            threads: BTreeMap::new(),
            processes: BTreeMap::from([(guest, Process::new(guest, 0)?)]),
            objects: Objects::default(),
            disks: vec![scratch],
            hang: None,
            power_cuts: BTreeMap::new(),
            rare_changes: RareChanges::default(),
            wall_clock_offset: START_TIME,
            clock_lags: BTreeMap::new(),
            failing_clock: None,
            guest,
            guest_exit_code: None,
        };
        kernel.add_thread(guest, guest, None);
        kernel.start_program(guest)?;
        Ok(kernel)
    }

    pub(super) fn wall_clock(&self, host: HostId) -> Duration {
        let lag = self.clock_lags.get(&host).copied().unwrap_or_default();
        self.wall_clock_offset + self.scheduler.now() - lag
    }

    pub(super) fn monotonic_clock(&self) -> Duration {
        UPTIME + self.scheduler.now()
    }

    pub(super) fn random_bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.random.fill(&mut bytes);
        bytes
    }

    pub(super) fn step(&mut self) -> Result<()> {
        if self.scheduler.now() > TIME_LIMIT + self.scheduler.skipped_time() {
            bail!("the test has not ended after {TIME_LIMIT:?}:{}", self.describe_threads());
        }

        let tid = match self.scheduler.next_step() {
            Some(Step::Run(tid)) => tid,
            Some(Step::Network(event)) => {
                self.handle_network_event(event);
                return Ok(());
            }
            None => bail!("deadlock:{}", self.describe_threads()),
        };

        let thread = &self.threads[&tid];
        if self.processes[&thread.pid].is_paused {
            self.scheduler.block(tid, vec![WaitKey::Continue(thread.pid)], None);
            return Ok(());
        }

        match thread.pending.as_ref().map(|pending| pending.call) {
            Some(call) => self.attempt(&call).with_context(|| {
                format!("{}{:x?} in thread {} ({})", call.kind, call.args, tid.0, tid.name())
            }),
            None => self.run_to_next_call(tid),
        }
    }

    /// Handles a call. One that blocks is attempted again whenever its thread is woken.
    fn attempt(&mut self, call: &Call) -> Result<()> {
        let outcome = if self.is_hung(call)? {
            Err(CallError::Blocked(vec![WaitKey::Disk], None))
        } else {
            self.dispatch(call)
        };

        let result = match outcome {
            Ok(Outcome::Return(value)) => value,
            Err(CallError::Errno(errno)) => -i64::from(errno),
            Err(CallError::Fatal(error)) => return Err(error),
            Err(CallError::Blocked(keys, deadline)) => {
                if keys.contains(&WaitKey::Disk) {
                    self.trace.note_hung_call(self.scheduler.now(), call)?;
                }
                self.trace.discard_details();
                self.scheduler.block(call.tid, keys, deadline);
                return Ok(());
            }
            Ok(Outcome::Native) => {
                self.trace.record_call(self.scheduler.now(), call, None)?;
                return self.run_to_next_call(call.tid);
            }
            Ok(Outcome::Handled) => {
                return self.trace.record_call(self.scheduler.now(), call, None);
            }
        };

        self.complete(call, result)?;
        self.scheduler.maybe_stall(call.tid);
        Ok(())
    }

    /// Ends a pending call. Its thread continues when it is next scheduled.
    pub(super) fn complete(&mut self, call: &Call, result: i64) -> Result<()> {
        call.set_result(result)?;
        self.thread_mut(call.tid).pending = None;

        self.trace.record_call(self.scheduler.now(), call, Some(result))
    }

    fn run_to_next_call(&mut self, tid: Tid) -> Result<()> {
        let pid = self.threads[&tid].pid;
        let mut signal = None;

        loop {
            let budget = if self.failing_clock == Some(tid) {
                0
            } else {
                self.random.u64(..CLOCK_READ_BUDGET)
            };
            let clocks = self.processes[&pid].clocks.expect("the program has started");
            let wall = self.wall_clock(self.processes[&pid].host);
            clocks.update(tid, wall, self.monotonic_clock(), budget)?;

            let Some(status) = self.resume(tid, signal.take())? else {
                self.thread_mut(tid).pending = None;
                self.scheduler.stall(tid);
                return Ok(());
            };

            match status {
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_SECCOMP) => break,
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC) => {
                    self.start_program(pid)?
                }
                WaitStatus::Stopped(_, received) if process::is_fatal(pid, received)? => {
                    ptrace::cont(tid.raw(), received)?;
                    return self.reap_process(pid);
                }
                WaitStatus::Stopped(_, received) => signal = Some(received),
                other => bail!("unexpected stop: {other:?}"),
            }
        }

        self.thread_mut(tid).pending = Some(PendingCall::new(Call::read(tid, pid)?));
        self.scheduler.maybe_stall(tid);
        Ok(())
    }

    /// Runs a thread until it stops. `None` if it was preempted in the allocator.
    fn resume(&mut self, tid: Tid, signal: Option<Signal>) -> Result<Option<WaitStatus>> {
        let pid = self.threads[&tid].pid;

        // The first thread may load or replace the program.
        if tid != pid
            && signal.is_none()
            && let Some(calls) = self.scheduler.draw_allocator_calls()
        {
            let process = self.process_mut(pid);
            if process.allocator.is_none() {
                process.allocator = Allocator::locate(pid)?;
            }

            if let Some(allocator) = process.allocator {
                return allocator.run_for_calls(tid, calls);
            }
        }

        ptrace::cont(tid.raw(), signal)?;
        tid.wait().map(Some)
    }

    fn describe_threads(&self) -> String {
        let describe = |(tid, thread): (&Tid, &Thread)| {
            let state =
                thread.pending.as_ref().map_or("running", |pending| pending.call.kind.name());
            format!("\n  {}/{} {}: {state}", thread.pid.0, tid.0, tid.name())
        };

        self.threads.iter().map(describe).collect()
    }
}
