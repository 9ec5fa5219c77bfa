//! Applies the commands that a guest writes to the control device.

use anyhow::{Context as _, Result, ensure};

use super::{CallResult, SUCCESS, unsupported};
use crate::supervisor::disk::Disk;
use crate::supervisor::kernel::Kernel;
use crate::supervisor::scheduler::WaitKey;
use crate::supervisor::tracee::Call;
use crate::{Control, HostId};

impl Kernel {
    pub(super) fn control(&mut self, call: &Call, command: &[u8]) -> CallResult<()> {
        self.trace.record_data(command);
        let command = serde_json::from_slice(command).context("invalid command")?;

        if let Control::AwaitRareChange(host, timeout) = command {
            self.rare_changes.waiter = Some((*call, host));
            self.wait(call, Vec::new(), Some(timeout))?;
        }
        Ok(self.apply(call, command)?)
    }

    /// A tmpfs with a size in bytes becomes a disk of the caller's host.
    pub(super) fn mount(&mut self, call: &Call) -> CallResult {
        let options = call.tid.read_path(call.args[4])?;
        let size = options.to_str().and_then(|text| text.strip_prefix("size=")?.parse().ok());
        let (Some(bytes), 0) = (size, call.args[3]) else {
            return unsupported("this kind of mount");
        };

        self.apply(
            call,
            Control::Mount(self.host_of(call), call.tid.read_path(call.args[1])?, bytes),
        )?;
        SUCCESS
    }

    fn apply(&mut self, call: &Call, command: Control) -> Result<()> {
        match command {
            Control::AwaitRareChange(..) => self.rare_changes.waiter = None,
            Control::SpawnOn(host) => {
                self.thread_mut(call.tid).host_of_children = host;
                self.power_on(host);
            }
            Control::Mount(host, path, bytes) => {
                self.disks.push(Disk::mount(
                    host,
                    &call.pid.proc_path("cwd").join(path).canonicalize()?,
                    bytes,
                    self.random.fork(),
                )?);
            }
            Control::SetDisk(path, state) => {
                let found = self.locate(&call.pid.proc_path("cwd").join(&path));
                let (disk, _) =
                    found.with_context(|| format!("{} is on no simulated disk", path.display()))?;

                self.disks[disk].state = state;
                self.scheduler.wake_all(WaitKey::Disk);
            }
            Control::SetHang(hang) => {
                self.hang = hang;
                self.scheduler.wake_all(WaitKey::Disk);
            }
            Control::SetLink(from, to, state) => self.set_link(from, to, state),
            Control::CutPower(host) => {
                ensure!(
                    host != self.host_of(call),
                    "a process cannot cut the power of its own host"
                );
                self.cut_power(host)?;
            }
            Control::Panic(host, name) => {
                let mut threads = self
                    .threads
                    .iter()
                    .filter(|(_, thread)| self.processes[&thread.pid].host == host);
                self.failing_clock =
                    threads.find(|(tid, _)| tid.name().starts_with(&name)).map(|(tid, _)| *tid);
            }
            Control::StepWallClock(step) => self.wall_clock_offset += step,
            Control::SetClockLag(host, lag) => drop(self.clock_lags.insert(host, lag)),
            Control::FreezeHash => self.trace.freeze_hash(),
            Control::SkipTime(time) => self.scheduler.skip_time(time),
        }
        Ok(())
    }

    fn cut_power(&mut self, host: HostId) -> Result<()> {
        self.network.powered_off.insert(host);
        *self.power_cuts.entry(host).or_default() += 1;

        while let Some((&pid, _)) = self.processes.iter().find(|(_, process)| process.host == host)
        {
            self.kill_process(pid)?;
        }

        self.disks.iter_mut().filter(|disk| disk.host == host).try_for_each(Disk::lose_power)
    }
}
