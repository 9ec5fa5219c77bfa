//! Clocks, sleeps and futexes.

use std::time::Duration;

use anyhow::Result;
use syscalls::Sysno;

use super::{CallResult, Outcome, SUCCESS, count, errno, unsupported};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::scheduler::WaitKey;
use crate::supervisor::tracee::{Call, Tid};

/// A yield sleeps, so that a spin on a stalled thread takes few steps.
const YIELD_DURATION: Duration = Duration::from_micros(20);

pub(super) fn read_timespec(tid: Tid, address: u64) -> Result<Duration> {
    let fields = tid.read_words(address, 2)?;
    Ok(Duration::new(fields[0], fields[1] as u32))
}

impl Kernel {
    /// The clock that the first argument names.
    fn clock(&self, call: &Call) -> CallResult<Duration> {
        match call.int(0) {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
                Ok(self.wall_clock(self.host_of(call)))
            }
            libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_BOOTTIME => {
                Ok(self.monotonic_clock())
            }
            // Code between two calls takes no simulated time.
            libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => Ok(Duration::ZERO),
            _ => unsupported("this clock"),
        }
    }

    pub(super) fn read_clock(&mut self, call: &Call) -> CallResult {
        if self.failing_clock.take_if(|tid| *tid == call.tid).is_some() {
            return errno(libc::EINVAL);
        }

        let wall = self.wall_clock(self.host_of(call));
        match call.kind {
            Sysno::clock_gettime => {
                let time = self.clock(call)?;
                call.tid
                    .write_words(call.args[1], &[time.as_secs(), time.subsec_nanos().into()])?;
            }
            Sysno::gettimeofday => call
                .tid
                .write_words(call.args[0], &[wall.as_secs(), wall.subsec_micros().into()])?,
            _ => {
                if call.args[0] != 0 {
                    call.tid.write_words(call.args[0], &[wall.as_secs()])?;
                }
                return Ok(Outcome::Return(wall.as_secs() as i64));
            }
        }
        SUCCESS
    }

    pub(super) fn clock_nanosleep(&mut self, call: &Call) -> CallResult {
        let mut duration = read_timespec(call.tid, call.args[2])?;
        if call.int(1) == libc::TIMER_ABSTIME {
            duration = duration.saturating_sub(self.clock(call)?);
        }

        self.wait(call, Vec::new(), Some(duration))?;
        SUCCESS
    }

    pub(super) fn sched_yield(&mut self, call: &Call) -> CallResult {
        self.wait(call, Vec::new(), Some(YIELD_DURATION))?;
        SUCCESS
    }

    pub(super) fn futex(&mut self, call: &Call) -> CallResult {
        let key = WaitKey::Futex(call.pid, call.args[0]);
        let is_realtime = call.int(1) & libc::FUTEX_CLOCK_REALTIME != 0;

        let timeout_origin = match call.int(1) & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE => return count(self.wake_futex(key, call.int(2) as usize)?),
            libc::FUTEX_WAIT => Duration::ZERO,
            libc::FUTEX_WAIT_BITSET if is_realtime => self.wall_clock(self.host_of(call)),
            libc::FUTEX_WAIT_BITSET => self.monotonic_clock(),
            _ => return unsupported("this futex operation"),
        };

        if call.tid.read_u32(call.args[0])? != call.args[2] as u32 {
            return errno(libc::EAGAIN);
        }

        let timeout = match call.args[3] {
            0 => None,
            address => Some(read_timespec(call.tid, address)?.saturating_sub(timeout_origin)),
        };
        self.wait(call, vec![key], timeout)?;
        errno(libc::ETIMEDOUT)
    }

    /// A woken thread returns even if the futex has its old value again, so its call is not attempted again.
    pub(super) fn wake_futex(&mut self, key: WaitKey, limit: usize) -> Result<usize> {
        let woken = self.scheduler.wake_some(key, limit);

        for tid in &woken {
            let call = self.threads[tid].pending.as_ref().expect("a waiter is in a call").call;
            self.complete(&call, 0)?;
        }
        Ok(woken.len())
    }
}
