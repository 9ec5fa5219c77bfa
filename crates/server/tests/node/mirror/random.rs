//! Two simulated clusters under load and random faults, with a promotion or a failover at a random moment.
//! docs/internals/testing/simulation.md lists what is checked.

mod checks;
mod cluster;
mod load;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_sim_os::LinkState;
use ottla_testkit::{Process, Random};

use self::checks::Observer;
use self::cluster::{Cluster, Side};
use self::load::Load;
use super::logs::retry;
use super::{advance, applications, status, wait_until_healthy};
use crate::support::{command, run_line};

/// The source trims `events`, compacts `table`, and allows unclean elections for `volatile`.
const TOPICS: [&str; 6] = ["events", "table", "volatile", "in", "mid", "out"];
const PARTITIONS: u32 = 2;

/// Twice the time for which the command waits for a broker and for the leaders.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(26);

struct Run {
    random: Random,
    source: Cluster,
    target: Cluster,
    observer: Observer,
}

#[test]
fn mirror_keeps_its_guarantees_under_random_faults() -> Result<()> {
    simulated!(only);

    let mut random = Random::new(ottla_testkit::seed(1));
    let source = Cluster::start(Side::Source, random.once_in(3))?;
    let target = Cluster::start(Side::Target, random.once_in(3))?;
    let mut run = Run { random, source, target, observer: Observer::default() };

    run.create_topics()?;
    let load = Load::start(&run.source.brokers(), run.random.next_u64())?;
    advance(Duration::from_millis(run.random.below(3000)));
    run.create_mirror()?;

    for _ in 0..2 + run.random.below(8) {
        run.take_step()?;
    }
    let is_promotion = run.random.once_in(3);
    if is_promotion {
        run.promote(load)?;
    } else {
        run.fail_over(load)?;
    }

    let target = run.target.brokers();
    checks::check_promoted(&run.source, &run.target, &run.observer, is_promotion)?;
    run.target.cut_power_of_all()?;
    run.target.heal()?;
    checks::check_new_producers(&run.target)?;
    applications::finish(&target)?;

    if run.random.once_in(2) {
        run.reverse()?;
        checks::check_replicas(&mut run.source)?;
    }
    checks::check_replicas(&mut run.target)
}

impl Run {
    fn create_topics(&self) -> Result<()> {
        for topic in TOPICS {
            let configs = match topic {
                "events" => self.source.tiering_flags(),
                "table" => {
                    " -c cleanup.policy=compact -c segment.ms=1000 -c min.cleanable.dirty.ratio=0"
                }
                "volatile" => " -c unclean.leader.election.enable=true",
                _ => "",
            };
            self.source
                .ottla(&format!("topic create {topic} --partitions {PARTITIONS}{configs}"))?;
        }
        Ok(())
    }

    fn create_mirror(&self) -> Result<()> {
        let flags = format!(
            "-c segment.ms=2000 -c min.cleanable.dirty.ratio=0{}",
            self.target.tiering_flags()
        );
        let source = self.source.brokers();

        self.target.ottla(&format!("mirror create old --source {source} -t .* {flags}")).map(drop)
    }

    fn take_step(&mut self) -> Result<()> {
        let Self { random, source, target, observer } = self;

        match random.below(13) {
            0..=2 => source.inject_fault(random)?,
            3..=5 => target.inject_fault(random)?,
            6 => {
                let states = [LinkState::Dropping, LinkState::Slow, LinkState::Resetting];
                source.set_links_with(target, *random.choose(&states))?;
            }
            7 => source
                .try_ottla(&format!("topic trim events --before @-{}s --yes", random.below(9))),
            8 => {
                let cluster = if random.once_in(2) { &*source } else { &*target };
                let topic = random.choose(&TOPICS);
                let replicas = random.choose(&["11,12", "12,11"]);
                cluster.try_ottla(&format!("partition move {topic} --to {replicas} --no-wait"));
                cluster.try_ottla("partition elect");
            }
            9 => {
                let throttle = random.choose(&["2KB", "20KB", "none"]);
                target.try_ottla(&format!("mirror alter old --throttle {throttle}"));
            }
            10 => {
                let command = random.choose(&["pause", "resume"]);
                target.try_ottla(&format!("mirror {command} old"));
            }
            11 => source.elect_stale_replica()?,
            // The mirror must copy again what its new leader lacks.
            _ => {
                for topic in ["events", "table"] {
                    let alter =
                        format!("topic alter {topic} -c unclean.leader.election.enable=true");
                    target.try_ottla(&alter);
                }
                target.elect_stale_replica()?;
            }
        }
        advance(Duration::from_millis(random.below(6000)));

        if random.once_in(2) {
            source.heal()?;
            source.set_links_with(target, LinkState::Open)?;
        }
        if !random.once_in(4) {
            target.heal()?;
            observer.observe(target)?;
        }
        Ok(())
    }

    fn heal(&mut self) -> Result<()> {
        self.source.set_links_with(&self.target, LinkState::Open)?;
        self.source.heal()?;
        self.target.heal()
    }

    /// Starts a command on the target, and kills it at a random moment.
    fn interrupt(&mut self, line: &str, within: Duration) -> Result<()> {
        let brokers = self.target.brokers();
        let arguments = Vec::from_iter(["-b", &brokers].into_iter().chain(line.split(' ')));
        let mut process = Process::start(&mut command(&arguments), &self.target.scratch_file())?;

        let millis = self.random.below(within.as_millis().try_into()?);
        advance(Duration::from_millis(millis));
        if process.exit_status().is_none() {
            process.kill9()?;
        }
        Ok(())
    }

    fn promote(&mut self, load: Load) -> Result<()> {
        eprintln!("promoting");
        self.heal()?;
        self.target.ottla("mirror resume old")?;
        self.target.ottla("mirror alter old --throttle none")?;

        let promote = "mirror promote old --yes --quiet-period 2s --max-wait 10s";
        drop(load);
        self.interrupt(promote, Duration::from_secs(5))?;

        // The last transactions time out first.
        retry("the promotion", || {
            self.resync_volatile()?;
            self.target.ottla(promote)
        })
        .map(drop)
    }

    fn resync_volatile(&mut self) -> Result<()> {
        let status = status(&self.target.brokers(), "old")?;
        let topics = status["topics"].as_array().context("no topics")?;
        let partitions = topics.iter().filter_map(|it| it["partitions"].as_array()).flatten();

        if partitions.into_iter().any(|it| it["topic"] == "volatile" && it["state"] == "stopped") {
            self.observer.observe(&self.target)?;
            self.observer.forget_volatile();
            self.target.ottla("mirror resync old -t volatile --yes --no-save")?;
        }
        Ok(())
    }

    fn fail_over(&mut self, load: Load) -> Result<()> {
        eprintln!("failing over");
        self.target.heal()?;
        if !self.random.once_in(4) {
            self.source.set_links_with(&self.target, LinkState::Dropping)?;
        }

        let failover = "mirror failover old --yes";
        self.interrupt(failover, Duration::from_millis(200))?;

        let started = Instant::now();
        self.target.ottla(failover)?;
        ensure!(started.elapsed() < FAILOVER_TIME_MAX, "the failover took {:?}", started.elapsed());

        // The source's clients have not noticed.
        self.heal()?;
        advance(Duration::from_secs(3));
        drop(load);

        // Their last transactions time out.
        advance(Duration::from_secs(35));
        Ok(())
    }

    fn reverse(&mut self) -> Result<()> {
        eprintln!("reversing");
        let target = self.target.brokers();
        let reverse =
            format!("mirror reverse back --source {target} --yes --no-save --own-retention=false");

        // A replica misses the cut.
        if self.random.once_in(2) {
            self.source.kill_broker(self.random.index(2))?;
        }
        retry("the reversal", || self.source.ottla(&reverse))?;
        advance(Duration::from_millis(self.random.below(3000)));
        self.source.heal()?;

        let source = self.source.brokers();
        wait_until_healthy(&source, "back")?;
        let verified = run_line(&source, "mirror verify back", "")?;
        ensure!(verified.code == Some(0), "{}{}", verified.stdout, verified.stderr);
        Ok(())
    }
}
