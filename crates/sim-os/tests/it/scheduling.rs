//! Time, threads, processes and replay.

use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use ottla_sim_os::{Control, Simulation, simulate};

use crate::{advance, check_outcomes, reports, spawn_on};

#[test]
fn seed_determines_clocks_hash_order_addresses_and_pids() -> Result<()> {
    let observe = || {
        std::fs::write("file", "")?;
        let set = HashSet::<u32>::from_iter(0..20);
        let address = std::thread::spawn(|| format!("{:p}", Box::new(0))).join().unwrap();

        Ok(format!(
            "{set:?} {address} {} {:?} {:?}",
            std::process::id(),
            Instant::now(),
            std::fs::metadata("file")?
        ))
    };
    let Some(reports) = reports(2, observe)? else { return Ok(()) };

    let replay = Simulation::of_current_test(0)?.run()?;
    assert_eq!(replay.summary.failure, None);
    assert_eq!((&replay.output, &replay.summary), (&reports[0].output, &reports[0].summary));
    assert_ne!(replay.output, reports[1].output);
    Ok(())
}

#[test]
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
fn descriptors_and_stack_limit_of_the_caller_do_not_change_a_run() -> Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let observe = || {
        let descriptors = std::fs::read_dir("/proc/self/fd")?.count();
        Ok(format!("{descriptors} {:?}", getrlimit(Resource::Stack)))
    };
    let Some(reports) = reports(1, observe)? else { return Ok(()) };

    let _leaked = rustix::io::dup(std::io::stdin())?;
    setrlimit(Resource::Stack, Rlimit { current: Some(4 << 20), ..getrlimit(Resource::Stack) })?;

    let replay = Simulation::of_current_test(0)?.run()?;
    assert_eq!(replay.summary.failure, None);
    assert_eq!((&replay.output, &replay.summary), (&reports[0].output, &reports[0].summary));
    Ok(())
}

#[test]
fn replay_check_names_the_first_call_that_differs() -> Result<()> {
    // The supervisor does not recognize this spelling of a path in `/proc`.
    let read_real_randomness =
        || Ok(std::fs::read_to_string("/dev/../proc/sys/kernel/random/uuid")?);
    let Some(reports) = reports(1, read_real_randomness)? else { return Ok(()) };

    let error =
        Simulation::of_current_test(0)?.check_replay(&reports[0].summary).unwrap_err().to_string();
    ensure!(error.contains("first difference") && error.contains("write"), "{error}");
    Ok(())
}

#[test]
fn calls_after_a_freeze_do_not_change_the_hash() -> Result<()> {
    let read_real_randomness = || {
        Control::FreezeHash.apply()?;
        Ok(std::fs::read_to_string("/dev/../proc/sys/kernel/random/uuid")?)
    };
    let Some(reports) = reports(1, read_real_randomness)? else { return Ok(()) };

    let replay = Simulation::of_current_test(0)?.run()?;
    assert_ne!(replay.output, reports[0].output);
    assert_eq!(replay.summary.hash, reports[0].summary.hash);
    Ok(())
}

/// Checks that some seeds switch threads at `between`, and some do not.
fn check_lost_update(between: fn(), after: fn()) -> Result<()> {
    check_outcomes(30, &["false", "true"], || {
        let counter = AtomicU32::new(0);
        let increment = || {
            for _ in 0..200 {
                let value = counter.load(Ordering::SeqCst);
                between();
                counter.store(value + 1, Ordering::SeqCst);
                after();
            }
        };

        std::thread::scope(|scope| {
            scope.spawn(increment);
            scope.spawn(increment);
        });
        Ok((counter.into_inner() == 400).to_string())
    })
}

#[test]
fn seeds_find_a_lost_update_at_a_clock_read() -> Result<()> {
    check_lost_update(|| _ = Instant::now(), || ())
}

#[test]
fn seeds_find_a_lost_update_at_an_allocation() -> Result<()> {
    check_lost_update(|| drop(std::hint::black_box(Box::new(0))), std::thread::yield_now)
}

#[test]
fn time_skips_ahead_and_a_step_moves_only_the_wall_clock() -> Result<()> {
    simulate(1, || {
        let monotonic = Instant::now();
        let wall = SystemTime::now();

        advance(3600);
        Control::StepWallClock(Duration::from_secs(86_400)).apply()?;

        assert_eq!([monotonic.elapsed().as_secs(), wall.elapsed()?.as_secs()], [3600, 90_000]);

        for (host, expected) in [(1, 90_000), (0, 89_000)] {
            Control::SetClockLag(host, Duration::from_secs(1000)).apply()?;
            assert_eq!(wall.elapsed()?.as_secs(), expected);
        }
        Ok(())
    })
}

fn check_failure(expected: &str, body: impl FnOnce() -> Result<String>) -> Result<()> {
    let Some(reports) = reports(1, body)? else { return Ok(()) };

    ensure!(
        reports[0].summary.failure.as_ref().is_some_and(|it| it.contains(expected)),
        "{reports:?}"
    );
    Ok(())
}

#[test]
fn deadlock_fails_the_run() -> Result<()> {
    check_failure("deadlock:", || {
        let (_sender, receiver) = std::sync::mpsc::channel();
        Ok(receiver.recv()?)
    })
}

#[test]
fn failed_guest_fails_the_run() -> Result<()> {
    check_failure("exit code 101", || panic!("expected"))
}

#[test]
fn call_that_is_not_simulated_fails_the_run_by_name() -> Result<()> {
    check_failure("chown[", || Ok(format!("{:?}", std::os::unix::fs::chown(".", None, None))))
}

#[test]
fn signals_pause_continue_and_end_a_process() -> Result<()> {
    simulate(5, || {
        let mut child = spawn_on(1, || {
            advance(5);
            std::fs::write("awake", "")?;
            advance(1000);
            Ok(())
        })?;
        let signal = |name: &str| {
            Command::new("sh").arg("-c").arg(format!("kill -{name} {}", child.id())).status()
        };

        signal("STOP")?;
        advance(10);
        ensure!(!std::fs::exists("awake")?);

        signal("CONT")?;
        advance(10);
        ensure!(std::fs::exists("awake")?);

        signal("TERM")?;
        assert_eq!(child.wait()?.signal(), Some(15));
        Ok(())
    })
}

#[test]
fn injected_panic_unwinds_only_the_named_thread() -> Result<()> {
    simulate(1, || {
        let spawn = |name: &str| std::thread::Builder::new().name(name.into()).spawn(|| advance(5));
        let threads = [spawn("bystander")?, spawn("victim-1")?];

        advance(1);
        Control::Panic(0, "victim".into()).apply()?;

        assert_eq!(threads.map(|thread| thread.join().is_err()), [false, true]);
        Ok(())
    })
}
