//! A volume that limits bytes and operations, as a cloud volume does: ext4 on a loop device, with blkio limits.
//!
//! The image is in memory, so that only the limits slow the volume down.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use ottla_testkit::TempDir;

use super::cleanup::Cleanup;
use crate::process::capture_stdout;

const CGROUPS: &str = "/sys/fs/cgroup/blkio";
const IMAGE_DIR: &str = "/dev/shm";
const IMAGE_BYTES: u64 = 3 << 30;

/// What a volume allows per second.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) bytes: f64,
    writes: f64,
}

impl Limits {
    const NONE: Self = Self { bytes: 0.0, writes: 0.0 };

    /// A share of the baseline of AWS gp3.
    pub(super) fn fifths_of_gp3(fifths: u32) -> Self {
        Self { bytes: 25e6 * f64::from(fifths), writes: 600.0 * f64::from(fifths) }
    }
}

/// Which writes the limits apply to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cap {
    /// The writes and flushes that the broker starts, before the kernel merges adjacent ones. Background writeback and
    /// ext4's own journal are not limited.
    Process,
    /// All writes, after merging. The file system is on a second loop device without a write cache, whose requests
    /// reach the limited one from the root cgroup.
    Device,
}

/// A mounted volume. Stop its processes before dropping it.
pub(super) struct CappedVolume {
    cap: Cap,
    /// Only with [`Cap::Device`].
    upper: Option<LoopDevice>,
    limited: LoopDevice,
    /// Dropped before `dir`.
    cleanup: Cleanup,
    dir: TempDir,
}

/// The path of an attached loop device.
struct LoopDevice(String);

/// What has reached the device since it was created. Adjacent writes that the kernel has merged count once.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct DeviceCounts {
    pub(super) bytes: f64,
    pub(super) writes: f64,
    pub(super) flushes: f64,
}

impl CappedVolume {
    /// Fails with what this machine lacks.
    pub(super) fn check_support() -> Result<()> {
        let is_writable = |path: &Path| fs::File::options().write(true).open(path).map(drop);

        is_writable(&Path::new(CGROUPS).join("blkio.throttle.write_iops_device"))
            .and_then(|()| is_writable(Path::new("/dev/loop-control")))
            .context(
                "a capped volume needs root, loop devices and the blkio controller of cgroup v1",
            )
    }

    pub(super) fn create(cap: Cap) -> Result<Self> {
        let dir = TempDir::new_in(Path::new(IMAGE_DIR), "volume")?;
        let mut cleanup = Cleanup::start()?;
        cleanup.defer(&format!("rm -r --one-file-system {}", dir.path().display()))?;

        let image = dir.path().join("image");
        fs::File::create(&image)?.set_len(IMAGE_BYTES)?;

        // Lazy initialization would add its writes to the counts.
        let options = ["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0"];
        capture_stdout(Command::new("mkfs.ext4").args(options).arg(&image))?;

        let limited = LoopDevice::attach(&image, "--direct-io=off", &mut cleanup)?;
        let mut volume = Self { cap, upper: None, limited, cleanup, dir };

        if cap == Cap::Device {
            volume.attach_upper_device()?;
        } else {
            volume.create_cgroup()?;
        }

        // The limits would outlast the attachment, and affect the device's next user.
        for (file, rule) in volume.rules(Limits::NONE)? {
            volume.cleanup.defer(&format!("echo {rule} > {}", file.display()))?;
        }

        fs::create_dir(volume.path())?;
        capture_stdout(Command::new("mount").arg(&volume.mounted_device().0).arg(volume.path()))?;

        // After an interruption, the broker may still be exiting.
        volume.cleanup.defer(&format!("umount --lazy {}", volume.path().display()))?;
        Ok(volume)
    }

    fn attach_upper_device(&mut self) -> Result<()> {
        let backing_file = Path::new(&self.limited.0);
        let upper = LoopDevice::attach(backing_file, "--direct-io=on", &mut self.cleanup)?;

        let cache_mode = self.upper.insert(upper).attribute("queue/write_cache");
        self.cleanup.defer(&format!("echo write back > {cache_mode}"))?;
        Ok(fs::write(cache_mode, "write through")?)
    }

    fn create_cgroup(&mut self) -> Result<()> {
        fs::create_dir(self.cgroup())?;

        let path = self.cgroup().display().to_string();
        self.cleanup.defer(&format!("rmdir {path} 2>/dev/null || (sleep 5; rmdir {path})"))
    }

    /// The mount point.
    pub(super) fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    /// Starts to limit the volume, which this process uses.
    pub(super) fn limit(&self, pid: u32, limits: Limits) -> Result<()> {
        self.set_limits(limits)?;
        Ok(fs::write(self.cgroup().join("cgroup.procs"), pid.to_string())?)
    }

    pub(super) fn remove_limits(&self) -> Result<()> {
        self.set_limits(Limits::NONE)
    }

    fn set_limits(&self, limits: Limits) -> Result<()> {
        for (file, rule) in self.rules(limits)? {
            fs::write(file, rule)?;
        }
        Ok(())
    }

    /// The cgroup's files and their contents. The rules name the loop device, so they affect no other disk.
    fn rules(&self, Limits { bytes, writes }: Limits) -> Result<[(PathBuf, String); 2]> {
        let number = fs::read_to_string(self.limited.attribute("dev"))?;

        Ok([("bps", bytes), ("iops", writes)].map(|(name, limit)| {
            let file = self.cgroup().join(format!("blkio.throttle.write_{name}_device"));
            (file, format!("{} {limit}", number.trim()))
        }))
    }

    /// Writes all modified pages first, so that the counts include them.
    pub(super) fn counts(&self) -> Result<DeviceCounts> {
        capture_stdout(Command::new("sync").arg("--file-system").arg(self.path()))?;

        let text = fs::read_to_string(self.mounted_device().attribute("stat"))?;
        DeviceCounts::parse(&text).with_context(|| format!("unknown block statistics: {text}"))
    }

    fn mounted_device(&self) -> &LoopDevice {
        self.upper.as_ref().unwrap_or(&self.limited)
    }

    fn cgroup(&self) -> PathBuf {
        match self.cap {
            Cap::Process => Path::new(CGROUPS).join(format!(
                "ottla-bench-{}-{}",
                std::process::id(),
                self.limited.name()
            )),
            Cap::Device => CGROUPS.into(),
        }
    }
}

impl LoopDevice {
    fn attach(backing_file: &Path, option: &str, cleanup: &mut Cleanup) -> Result<Self> {
        let path = capture_stdout(
            Command::new("losetup").args(["--find", "--show", option]).arg(backing_file),
        )?;

        cleanup.defer(&format!("losetup --detach {}", path.trim()))?;
        Ok(Self(path.trim().to_owned()))
    }

    fn name(&self) -> &str {
        self.0.trim_start_matches("/dev/")
    }

    fn attribute(&self, name: &str) -> String {
        format!("/sys/block/{}/{name}", self.name())
    }
}

impl DeviceCounts {
    /// Parses the format of the kernel's `Documentation/block/stat.rst`.
    fn parse(text: &str) -> Option<Self> {
        const SECTOR_BYTES: f64 = 512.0;
        let field = |index| text.split_whitespace().nth(index)?.parse::<f64>().ok();

        Some(Self { writes: field(4)?, bytes: field(6)? * SECTOR_BYTES, flushes: field(15)? })
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            bytes: self.bytes - earlier.bytes,
            writes: self.writes - earlier.writes,
            flushes: self.flushes - earlier.flushes,
        }
    }

    /// The time that these writes would take if the limits applied to all of them.
    pub(super) fn seconds_at(self, limits: Limits) -> f64 {
        (self.bytes / limits.bytes).max(self.writes / limits.writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tighter_limit_sets_the_time() {
        let counts = DeviceCounts::parse(" 1 2 3 4 1200 6 2000 8 9 10 11 12 13 14 15 16 17\n");
        let counts = counts.unwrap();
        assert_eq!(counts, DeviceCounts { bytes: 1_024_000.0, writes: 1200.0, flushes: 16.0 });

        let limits = Limits::fifths_of_gp3(1);
        let seconds = [counts, DeviceCounts { bytes: 75e6, ..counts }];
        assert_eq!(seconds.map(|it| it.seconds_at(limits).to_string()), ["2", "3"]);
        assert_eq!(DeviceCounts::parse("1 2 3 4 5 6 7 8 9 10 11"), None);
    }
}
