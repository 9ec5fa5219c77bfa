//! Replaces the files in `/proc` whose content would differ between two runs.

use std::net::SocketAddrV4;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use syscalls::Sysno;

use super::{CallResult, Outcome, SUCCESS, checked, count, errno, unsupported};
use crate::control::HUNG_THREADS_FILE;
use crate::supervisor::kernel::Kernel;
use crate::supervisor::network::SocketState;
use crate::supervisor::objects::ObjectId;
use crate::supervisor::tracee::{Call, Tid};

const MEMORY_BYTES: u64 = 8 << 30;

/// Reports only the size of the memory, which glibc's `qsort` asks for.
pub(super) fn sysinfo(call: &Call) -> CallResult {
    let mut words = [0; size_of::<libc::sysinfo>() / 8];
    words[std::mem::offset_of!(libc::sysinfo, totalram) / 8] = MEMORY_BYTES;
    words[std::mem::offset_of!(libc::sysinfo, mem_unit) / 8] = 1;

    call.tid.write_words(call.args[0], &words)?;
    SUCCESS
}

impl Kernel {
    /// `path` is relative to `/proc`. `name` is the address of any short string in the guest.
    pub(super) fn open_proc_file(&mut self, call: &Call, path: &Path, name: u64) -> CallResult {
        let mut parts = Vec::from_iter(path.iter().filter_map(|part| part.to_str()));
        if let Some(pid) = parts.first_mut().filter(|part| part.parse::<u32>().is_ok()) {
            *pid = "self";
        }

        let content = match parts.join("/").as_str() {
            "self/fd" | "self/exe" => return Ok(Outcome::Native),
            // Without `maps`, Rust only omits its message for a stack overflow of the main thread.
            "self/maps" | "self/cgroup" | "self/mountinfo" | "self/io" | "mounts"
            | "filesystems" | "net/tcp6" => return errno(libc::ENOENT),
            "net/tcp" => self.connection_table(),
            "self/stat" => format!("{} (guest) S{}\n", call.pid.0, " 1".repeat(49)),
            "stat" => {
                format!("cpu 0\ncpu0 0\ncpu1 0\nbtime {}\n", self.wall_clock_offset.as_secs())
            }
            "meminfo" => format!("MemTotal:        {} kB\n", MEMORY_BYTES >> 10),
            "sys/vm/max_map_count" => "65530\n".to_owned(),
            "sys/vm/overcommit_memory" => "0\n".to_owned(),
            "sys/kernel/random/boot_id" => {
                let host = self.host_of(call);
                let boots = self.power_cuts.get(&host).unwrap_or(&0);
                format!("{host:08x}-0000-4000-8000-{boots:012x}\n")
            }
            HUNG_THREADS_FILE => self.count_hung_threads()?.to_string(),
            other => return unsupported(&format!("/proc/{other}")),
        };

        let descriptor =
            checked(call.execute_instead(Sysno::memfd_create, [name, libc::MFD_CLOEXEC.into()])?)?;
        self.processes[&call.pid]
            .duplicate(descriptor as i32)?
            .write_all_at(content.as_bytes(), 0)?;
        Ok(Outcome::Return(descriptor))
    }

    /// Lists only established connections. A socket's inode number is its id.
    fn connection_table(&mut self) -> String {
        let hex = |address: SocketAddrV4| {
            format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
        };

        let mut table = "sl local_address rem_address st\n".to_owned();
        for id in self.objects.ids() {
            if let Some(socket) = self.objects.socket(id)
                && matches!(socket.state, SocketState::Connected { .. })
                && !socket.is_pipe
            {
                table += &format!(
                    "0: {} {} 01 0:0 0:0 0 0 0 {id}\n",
                    hex(socket.local),
                    hex(socket.remote)
                );
            }
        }
        table
    }

    pub(super) fn readlink(&mut self, call: &Call) -> CallResult {
        let Some(id) = self.socket_at(&call.tid.read_path(call.args[0])?) else {
            return self.access_path(call);
        };

        let mut target = format!("socket:[{id}]");
        target.truncate(call.args[2] as usize);

        call.tid.write(call.args[1], target.as_bytes())?;
        count(target.len())
    }

    /// The socket or pipe that `/proc/PID/fd/N` refers to.
    fn socket_at(&mut self, path: &Path) -> Option<ObjectId> {
        let (pid, descriptor) = path.to_str()?.strip_prefix("/proc/")?.split_once("/fd/")?;
        let process = self.processes.get(&Tid(pid.parse().ok()?))?;
        let id = *process.descriptors.get(&descriptor.parse().ok()?)?;

        self.objects.socket(id).map(|_| id)
    }
}
