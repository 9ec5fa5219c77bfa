//! Applies the commands that a guest writes to the control device.

use anyhow::{Context as _, Result, ensure};

use crate::supervisor::disk::Disk;
use crate::supervisor::kernel::Kernel;
use crate::supervisor::scheduler::WaitKey;
use crate::supervisor::tracee::Call;
use crate::{Control, HostId};

impl Kernel {
    pub(super) fn control(&mut self, call: &Call, command: &[u8]) -> Result<()> {
        self.trace.record_data(command);

        match serde_json::from_slice(command)? {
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
