//! Durability, and the faults of disks.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::FileExt as _;

use anyhow::{Result, ensure};
use ottla_sim_os::{Control, DiskState, HostId, simulate};

use crate::{advance, check_outcomes, spawn_on};

const PAGE: usize = 4096;
const DISK_BYTES: usize = 1 << 20;

fn mount(host: HostId) -> Result<()> {
    fs::create_dir("disk")?;
    Control::Mount(host, "disk".into(), DISK_BYTES as u64).apply()
}

fn set_state(state: DiskState) -> Result<()> {
    Control::SetDisk("disk".into(), state).apply()
}

fn sync(path: &str) -> Result<()> {
    Ok(File::open(path)?.sync_all()?)
}

fn write_durably(path: &str, content: &str) -> Result<()> {
    fs::write(path, content)?;
    sync(path)?;
    sync("disk")
}

/// Replaces a file by a rename, with a sync after each of the first `syncs` steps, and cuts the power.
fn replace_and_cut_power(syncs: u8) -> Result<String> {
    mount(1)?;
    write_durably("disk/file", "old")?;

    fs::write("disk/staged", "new")?;
    if 1 <= syncs {
        sync("disk/staged")?;
    }

    fs::rename("disk/staged", "disk/file")?;
    if 2 <= syncs {
        sync("disk")?;
    }

    Control::CutPower(1).apply()?;
    let content = fs::read_to_string("disk/file")?;

    Control::CutPower(1).apply()?;
    ensure!(content == fs::read_to_string("disk/file")?, "what has survived must be durable");
    Ok(content.replace('\0', ""))
}

#[test]
fn rename_without_syncs_can_leave_an_empty_file() -> Result<()> {
    check_outcomes(40, &["", "new", "old"], || replace_and_cut_power(0))
}

#[test]
fn rename_of_a_synced_file_is_atomic() -> Result<()> {
    check_outcomes(20, &["new", "old"], || replace_and_cut_power(1))
}

#[test]
fn rename_in_a_synced_directory_is_durable() -> Result<()> {
    check_outcomes(20, &["new"], || replace_and_cut_power(2))
}

/// The tmpfs is the reference for what each call does to a file.
#[test]
fn synced_file_equals_its_page_cache_after_any_writes_and_truncations() -> Result<()> {
    simulate(5, || {
        mount(1)?;
        write_durably("disk/file", "")?;
        let mut random = fastrand::Rng::with_seed(ottla_sim_os::enter()?.unwrap());

        for round in 1..=30 {
            let file = File::options().write(true).truncate(round % 10 == 0).open("disk/file")?;
            for _ in 0..4 {
                let position = random.u64(..12) * [1024, 1111][random.usize(..2)];
                match random.u8(..3) {
                    0 => file.set_len(position)?,
                    1 => file.write_all_at(&vec![round; random.usize(..3 * PAGE)], position)?,
                    _ => (&file).write_all(&[round; 100])?,
                }
            }

            file.sync_data()?;
            drop(file);
            let cached = fs::read("disk/file")?;

            Control::CutPower(1).apply()?;
            ensure!(cached == fs::read("disk/file")?, "round {round}");
        }
        Ok(())
    })
}

/// Returns whether a page whose first sync has failed survives a power cut.
fn retry_failed_sync(writes_again: bool) -> Result<String> {
    let mut writer = spawn_on(1, || {
        advance(1);
        let other = File::open("disk/file")?;
        let file = File::options().write(true).open("disk/file")?;
        file.write_all_at(&[1; PAGE], 0)?;

        set_state(DiskState::FailingSyncs)?;
        ensure!(file.sync_all().is_err());
        set_state(DiskState::Healthy)?;
        ensure!(other.sync_all().is_err(), "each open file gets the error once");

        if writes_again {
            file.write_all_at(&[1], 0)?;
        }
        Ok(file.sync_all().and_then(|()| other.sync_all())?)
    })?;

    mount(1)?;
    write_durably("disk/file", "")?;
    ensure!(writer.wait()?.success() && fs::read("disk/file")? == [1; PAGE]);

    Control::CutPower(1).apply()?;
    Ok((fs::read("disk/file")? == [1; PAGE]).to_string())
}

#[test]
fn successful_sync_after_a_failed_one_proves_nothing() -> Result<()> {
    check_outcomes(20, &["false", "true"], || retry_failed_sync(false))
}

#[test]
fn write_after_a_failed_sync_makes_the_whole_page_dirty_again() -> Result<()> {
    check_outcomes(10, &["true"], || retry_failed_sync(true))
}

#[test]
fn hung_disk_blocks_only_its_callers_until_it_recovers() -> Result<()> {
    simulate(3, || {
        mount(0)?;
        set_state(DiskState::Hung)?;
        let writer = std::thread::spawn(|| fs::write("disk/file", "x"));
        advance(100);
        ensure!(!writer.is_finished());

        set_state(DiskState::HungSyncs)?;
        writer.join().unwrap()?;
        let syncer = std::thread::spawn(|| sync("disk/file"));
        advance(100);
        ensure!(!syncer.is_finished());

        set_state(DiskState::Failed)?;
        ensure!(syncer.join().unwrap().is_err() && fs::read("disk/file").is_err());
        Ok(())
    })
}

#[test]
fn deleted_file_fills_the_disk_until_it_is_closed() -> Result<()> {
    simulate(1, || {
        mount(0)?;
        let mut file = File::create("disk/file")?;
        assert_eq!(
            file.write_all(&vec![0; DISK_BYTES + 1]).unwrap_err().kind(),
            ErrorKind::StorageFull
        );

        fs::remove_file("disk/file")?;
        assert_eq!(fs::create_dir("disk/directory").unwrap_err().kind(), ErrorKind::StorageFull);

        drop(file);
        Ok(fs::create_dir("disk/directory")?)
    })
}

#[test]
fn kill_after_a_rare_change_interrupts_each_step_of_an_operation() -> Result<()> {
    check_outcomes(40, &["created", "renamed", ""], || {
        let mut child = spawn_on(1, || {
            for _ in 0..100 {
                advance(1);
                fs::write("disk/created", "")?;
                fs::rename("disk/created", "disk/renamed")?;
                fs::remove_file("disk/renamed")?;
            }
            Ok(())
        })?;
        mount(1)?;

        Control::AwaitRareChange(1, std::time::Duration::from_secs(50)).apply()?;
        child.kill()?;
        child.wait()?;

        fs::read_dir("disk")?.map(|entry| Ok(entry?.file_name().display().to_string())).collect()
    })
}

#[test]
fn transient_faults_fail_only_some_calls() -> Result<()> {
    simulate(1, || {
        mount(0)?;

        for (state, errno) in [(DiskState::Flaky, 5), (DiskState::ShortOfDescriptors, 23)] {
            set_state(state)?;

            let errors = Vec::from_iter((0..400).filter_map(|_| File::open("disk").err()));
            ensure!((1..200).contains(&errors.len()), "{errors:?}");
            ensure!(errors.iter().all(|error| error.raw_os_error() == Some(errno)), "{errors:?}");
        }
        Ok(())
    })
}
