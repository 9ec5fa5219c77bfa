//! Simulates one tiered partition: three real replicas on simulated disks, with crate `tier` as a broker runs it.
//!
//! The object store and the metadata topic delay and reject requests, lose responses and complete requests late, and
//! the store corrupts downloads. Catalogs lag. Leaders change cleanly and uncleanly, deposed leaders keep working for
//! a while, and power fails in the middle of disk operations. [`checks`] has the invariants.

mod checks;
mod history;
mod node;
mod reads;
mod remote;
mod replication;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_testkit::Random;
use ottla_tier::{Compression, Layout, LogView, Mode, Policy};
use ottla_types::{MonoTime, Now, Offset, WallTime};

use history::History;
use node::Node;
use remote::Remote;
use replication::Controller;

const NODES: usize = 3;
const STEPS: usize = 2500;

/// A broker that has not heard from the controller for this long stops its jobs.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// What happened in a run, so that tests can check that the interesting cases occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TieringCounts {
    /// Local segments that were deleted.
    pub local_deletions: u64,
    /// Remote reads that were compared with the model.
    pub reads: u64,
    /// Aborted batches among them.
    pub aborted_batches: u64,
    /// Followers that restarted after a remote segment.
    pub restarts: u64,
    /// Times that a plan advanced the log start offset.
    pub expirations: u64,
    /// Deleted remote segments that an unclean election had discarded.
    pub discarded_segments: u64,
}

struct World {
    random: Random,
    now: Now,
    has_faults: bool,
    allows_unclean: bool,
    policy: Policy,
    local_bytes: u64,
    layout: Rc<Layout>,
    nodes: Vec<Node>,
    controller: Controller,
    remote: Rc<Remote>,
    history: History,
    /// The highest log start offset that retention or DeleteRecords has set, and when each one was set.
    expirations: Vec<(Offset, MonoTime)>,
    counts: TieringCounts,
}

/// Runs one seed.
///
/// # Errors
/// An invariant was violated.
pub fn run_tiering_seed(seed: u64) -> Result<TieringCounts> {
    let mut world = World::new(seed);
    let hint = |when, world: &World| {
        format!(
            "{}{when}; to reproduce: cargo xtask core-sim --tiering --seed {seed}",
            world.describe()
        )
    };
    for step in 0..STEPS {
        world.step().with_context(|| hint(format!("at step {step}"), &world))?;
    }
    world.finish().with_context(|| hint("after the faults".to_owned(), &world))?;
    Ok(world.counts)
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let (mut policy, mut layout) = (Policy::default(), Layout::default());
        policy.mode = Mode::Enabled;
        policy.retention = random.once_in(3).then(|| Duration::from_secs(30 + random.below(60)));
        policy.retention_bytes = random.once_in(3).then(|| 3000 + random.below(8000));
        policy.delete_delay = Duration::from_secs(2);
        policy.upload_timeout = SESSION_TIMEOUT + remote::REQUEST_LIFETIME + Duration::from_secs(2);
        // Small chunks make batches span several blocks.
        layout.chunk_bytes = *random.choose(&[90, 300, 4096]);
        layout.compression = *random.choose(&[Compression::Never, Compression::Always]);
        layout.custom_fields.object_key = random.once_in(2);
        let (layout, remote) = (Rc::new(layout), Rc::new(Remote::default()));
        let mut world = Self {
            now: Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1_700_000_000_000) },
            has_faults: true,
            allows_unclean: random.once_in(2),
            local_bytes: random.below(1500),
            nodes: (0..NODES).map(|index| Node::new(index, &layout, &remote)).collect(),
            controller: Controller::new(),
            history: History::default(),
            expirations: Vec::new(),
            counts: TieringCounts::default(),
            random,
            policy,
            layout,
            remote,
        };
        (0..NODES).for_each(|index| world.start_node(index).expect("a new log is valid"));
        world
    }

    /// The logs and the remote segments, one per line.
    fn describe(&self) -> String {
        let logs = self
            .nodes
            .iter()
            .filter_map(|node| node.replica.as_ref())
            .map(|it| format!("  {:?}\n", LogView::of(it.log())));
        let segments = self.remote.0.borrow().catalog.segments(node::partition().id());
        let segments = segments
            .iter()
            .map(|it| format!("  {:?} {:?} {:?}\n", it.offsets, it.state, it.epochs()));
        ["\n".to_owned()].into_iter().chain(logs).chain(segments).collect()
    }

    fn step(&mut self) -> Result<()> {
        let elapsed = Duration::from_millis(self.random.below(160));
        self.now = Now { mono: self.now.mono.after(elapsed), wall: self.now.wall.plus(elapsed) };
        self.remote.set_time(self.now);
        let index = self.random.index(NODES);
        match self.random.below(100) {
            0..22 if self.has_faults => {
                let producer = self.random.below(3);
                self.produce(producer);
            }
            0..45 => self.replicate(index)?,
            45..58 => self.plan(index)?,
            58..64 => self.apply_local_retention(index)?,
            64..76 => self.read(index)?,
            76..84 => self.nodes[index].consume(),
            84..92 => self.apply_metadata(index),
            92..95 => self.nodes[index].write_checkpoint(),
            95..97 => self.start_node(index)?,
            _ if self.has_faults => self.inject_fault(index),
            _ => {}
        }
        for _ in 0..2 {
            self.remote.serve(&mut self.random, self.has_faults)?;
        }
        self.run_jobs()
    }

    fn inject_fault(&mut self, index: usize) {
        match self.random.below(12) {
            0 | 1 => self.elect(false),
            2 => self.elect(self.allows_unclean),
            3 => self.crash_node(index),
            4 | 5 => self.nodes[index].lose_power_soon(&mut self.random),
            6 => self.remote.start_outage(Duration::from_secs(self.random.below(20))),
            7 | 8 => {
                self.nodes[index].isolated_until =
                    self.now.mono.after(Duration::from_secs(self.random.below(40)))
            }
            9 if self.random.once_in(4) => self.delete_records(),
            _ => {}
        }
    }

    /// Lets the cluster recover, checks that nothing is lost or left over, and then deletes the topic.
    fn finish(&mut self) -> Result<()> {
        (self.has_faults, self.policy.retention) = (false, None);
        for index in 0..NODES {
            self.nodes[index].isolated_until = MonoTime::ZERO;
            self.crash_node(index);
            self.start_node(index)?;
        }
        for round in 0..30 {
            // Later segments replace the unfinished copies that overlap the active one.
            if round < 3 {
                self.close_active_segment();
            }
            (0..200).try_for_each(|_| self.step())?;
            if 4 < round && self.check_nothing_is_left_over().is_ok() {
                break;
            }
        }
        self.check_nothing_is_left_over()?;
        (0..NODES).try_for_each(|index| self.read_entire_log(index))?;
        self.delete_topic()
    }
}
