//! The probe against models of disks and loads. Measurement `index` ends at `index / 2` seconds.

use std::ops::Range;

use ottla_testkit::Random;

use super::*;

/// The measurements of an hour.
const HOUR: usize = 7200;
/// The index that begins the trial after the first one.
const SECOND_TRIAL: usize = 64;

fn load(throughput: u128) -> Measurement {
    let mean_sync_time = Duration::from_millis(1);
    Measurement { busy_percent: 50, mean_sync_time, mean_append_bytes: 77_000, throughput }
}

fn light(throughput: u128) -> Measurement {
    Measurement { busy_percent: 10, ..load(throughput) }
}

fn capped(writes_once: bool) -> Measurement {
    load(if writes_once { 110_000 } else { 60_000 })
}

fn time_of(index: usize) -> Duration {
    Duration::from_millis(index as u64 * 500)
}

/// Whether each measurement was written once. `measure` gets its index and that value.
fn run(count: usize, mut measure: impl FnMut(usize, bool) -> Measurement) -> Vec<bool> {
    let mut probe = PlateauProbe::default();

    let step = |index| {
        let writes_once = probe.writes_once();
        probe.update(measure(index, writes_once), time_of(index));
        writes_once
    };
    (0..count).map(step).collect()
}

fn count_true(modes: &[bool]) -> usize {
    modes.iter().filter(|writes_once| **writes_once).count()
}

/// The seconds at which the runs of `mode` begin, each with its number of measurements.
fn runs_of(mode: bool, modes: &[bool]) -> Vec<(usize, usize)> {
    let mut runs = Vec::new();
    let mut index = 0_usize;

    for run in modes.chunk_by(bool::eq) {
        if run[0] == mode {
            runs.push((index.saturating_sub(1) / 2, run.len()));
        }
        index += run.len();
    }
    runs
}

#[test]
fn capped_volume_is_written_once_except_for_rare_trials() {
    // Saturation also makes the broker coalesce large requests.
    for bytes_if_once in [77_000, 500_000] {
        let modes = run(2100, |_, writes_once| match writes_once {
            true => Measurement { mean_append_bytes: bytes_if_once, ..capped(true) },
            false => capped(false),
        });

        assert_eq!(runs_of(false, &modes), [(0, 8), (32, 2), (128, 2), (512, 2), (1024, 2)]);
    }
}

#[test]
fn disk_that_gains_too_little_is_rarely_tried() {
    for (once, len) in [(68_000, 4), (60_000, 4), (30_000, 2)] {
        let modes = run(2100, |_, writes_once| load(if writes_once { once } else { 60_000 }));

        assert_eq!(runs_of(true, &modes), [3, 32, 128, 512, 1024].map(|second| (second, len)));
    }
}

#[test]
fn load_that_shows_no_limit_is_never_tried() {
    let steady = load(60_000);

    for other in [
        Measurement { busy_percent: BUSY_PERCENT_MIN - 1, ..steady },
        Measurement { mean_append_bytes: SMALL_APPEND_BYTES, ..steady },
        Measurement { mean_append_bytes: EFFICIENT_APPEND_BYTES, ..steady },
    ] {
        assert_eq!(count_true(&run(100, |_, _| other)), 0, "{other:?}");
    }

    let varying = run(100, |index, _| load([50_000, 70_000][index % 2]));
    assert_eq!(count_true(&varying), 0);
}

#[test]
fn load_that_rises_during_a_trial_returns_to_the_journal_despite_a_stall() {
    for stall in SECOND_TRIAL + 1..=SECOND_TRIAL + TRIAL_LEN {
        let modes = run(120, |index, _| match index {
            ..PLATEAU_LEN => load(60_000),
            _ if index == stall => load(10_000),
            _ => load(90_000),
        });

        assert!(modes[SECOND_TRIAL], "{stall}");
        assert_eq!(count_true(&modes[SECOND_TRIAL + 1..]), 0, "{stall}");
    }
}

#[test]
fn fixed_rate_just_above_the_plateau_stays_written_once() {
    const RATE: u128 = 65_000;
    // Enough to win the first trial.
    let mut backlog = 200_000;

    let modes = run(HOUR, |_, writes_once| {
        let throughput = capped(writes_once).throughput.min(backlog + RATE);
        backlog = backlog + RATE - throughput;
        load(throughput)
    });

    assert!(count_true(&modes) > HOUR * 99 / 100, "{:?}", runs_of(false, &modes));
}

#[test]
fn load_below_the_plateau_returns_to_the_journal_until_it_rises_again() {
    let modes = run(700, |index, writes_once| match index {
        500..600 => light(20_000),
        _ => capped(writes_once),
    });

    assert!(modes[499] && modes[600 + PLATEAU_LEN]);
    assert_eq!(count_true(&modes[500 + TRIAL_LEN..600]), 0);
}

#[test]
fn limit_that_begins_after_failed_trials_is_found() {
    let modes = run(2 * HOUR, |index, writes_once| match index {
        ..HOUR => load(200_000),
        _ => capped(writes_once),
    });

    let later = &modes[HOUR + 1024..];
    assert!(count_true(later) * 100 >= later.len() * 99);
}

/// Whether all replicas on capped volumes wrote each measurement once. A dip is a time and each replica's load then.
fn run_replicas(starts: [usize; 3], dips: &[(Range<usize>, Measurement)]) -> Vec<bool> {
    let mut probes: [PlateauProbe; 3] = Default::default();

    let step = |index| {
        // The others wait for the first replica that writes twice, and are hardly busy.
        let slowest = probes.iter().position(|probe| !probe.writes_once());

        for (replica, probe) in probes.iter_mut().enumerate() {
            let busy_percent = if slowest.is_none_or(|it| it == replica) { 80 } else { 10 };
            let load = match dips.iter().find(|(time, _)| time.contains(&index)) {
                Some((_, load)) => *load,
                None => Measurement { busy_percent, ..capped(slowest.is_none()) },
            };

            if index >= starts[replica] {
                probe.update(load, time_of(index));
            }
        }
        slowest.is_none()
    };
    (0..HOUR).map(step).collect()
}

#[test]
fn replicas_that_start_at_different_times_find_the_limit_together() {
    for starts in [[0, 0, 0], [0, 5, 10], [0, 70, 300], [3, 900, 1500]] {
        let modes = run_replicas(starts, &[]);

        let later = &modes[starts[2] + 2048..];
        assert!(count_true(later) * 100 >= later.len() * 99, "{starts:?}");
    }
}

#[test]
fn replicas_write_once_again_soon_after_a_dip() {
    // A dip with busy disks has trials of its own. They gain nothing, so a pause follows it.
    for (dip, dip_load, delay) in [
        (3200..3204, light(20_000), PLATEAU_LEN),
        (3200..3800, light(20_000), PLATEAU_LEN),
        (3200..3240, load(45_000), 64),
        (3200..3800, load(45_000), 1024),
    ] {
        let modes = run_replicas([0, 5, 10], &[(dip.clone(), dip_load)]);
        assert!(modes[dip.start] && !modes[dip.end], "{dip:?}");

        let later = &modes[dip.end + delay..][..100];
        assert!(count_true(later) >= 95, "{dip:?}: {:?}", runs_of(false, later));
    }
}

#[test]
fn load_that_returns_during_a_trial_does_not_replace_the_limit() {
    for end in 3204..3230 {
        let dips = [(3200..end, load(45_000)), (4500..4504, light(20_000))];
        let modes = run_replicas([0, 5, 10], &dips);

        assert!(count_true(&modes[4504 + PLATEAU_LEN..][..100]) >= 95, "{end}");
    }
}

#[test]
fn dip_that_begins_during_a_trial_does_not_replace_the_limit() {
    // The replicas try the journal again from measurement 3072 on.
    for start in 3068..3078 {
        let end = start + 20;
        let modes = run_replicas([0, 5, 10], &[(start..end, load(45_000))]);

        assert!(count_true(&modes[end + 64..][..100]) >= 95, "{start}");
    }
}

#[test]
fn disk_that_is_not_busy_repeats_only_the_trial_of_its_busy_plateau() {
    let first_trial_end = PLATEAU_LEN + TRIAL_LEN;

    // One falls at once, the other by less than the tolerance between two trials.
    for (throughputs, trials) in [([20_000, 20_000], 1), ([56_000, 52_000], 2)] {
        let modes = run(HOUR, |index, _| match index {
            _ if index < first_trial_end => load(60_000),
            ..128 => light(throughputs[0]),
            _ => light(throughputs[1]),
        });

        assert_eq!(runs_of(true, &modes).len(), trials, "{throughputs:?}");
    }
}

#[test]
fn disturbed_measurement_does_not_change_the_gain_that_a_trial_needs() {
    for (disturbed, once, is_won) in [(20_000, 66_000, false), (100_000, 70_000, true)] {
        let modes = run(SECOND_TRIAL + 10, |index, writes_once| match index {
            SECOND_TRIAL => load(disturbed),
            _ if index > SECOND_TRIAL && writes_once => load(once),
            _ => load(60_000),
        });

        assert!(modes[SECOND_TRIAL + 1], "{disturbed}");
        assert_eq!(modes[SECOND_TRIAL + 1 + TRIAL_LEN], is_won, "{disturbed}");
    }
}

#[test]
fn repeated_trial_begins_on_time_after_one_disturbed_measurement() {
    for (disturbed, is_on_time) in [(1, true), (2, false)] {
        let modes = run(SECOND_TRIAL + 2, |index, _| {
            load(if index + disturbed > SECOND_TRIAL { 73_000 } else { 60_000 })
        });

        assert_eq!(modes[SECOND_TRIAL + 1], is_on_time);
    }
}

#[test]
fn clock_that_is_set_back_does_not_prolong_a_pause() {
    let mut probe = PlateauProbe::default();
    for index in HOUR..HOUR + PLATEAU_LEN + TRIAL_LEN + 1 {
        probe.update(load(60_000), time_of(index));
    }
    assert!(!probe.is_active());

    probe.update(load(60_000), time_of(0));
    assert!(probe.is_active());
}

#[test]
fn noise_rarely_changes_the_outcome() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut with_noise =
            |exact: Measurement| load(exact.throughput * u128::from(88 + random.below(25)) / 100);

        let steady = count_true(&run(HOUR, |_, _| with_noise(load(60_000))));
        assert!(steady < HOUR / 50, "seed {seed}: {steady}");

        let limited = count_true(&run(HOUR, |_, writes_once| with_noise(capped(writes_once))));
        assert!(limited > HOUR * 97 / 100, "seed {seed}: {limited}");
    }
}
