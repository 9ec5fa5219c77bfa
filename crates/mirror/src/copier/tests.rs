//! A copier between a model of a source and a model of a log.

use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Random, ReplayHint, case_count, seed};

use super::*;

#[derive(Clone, Default)]
struct Log {
    start: Offset,
    end: Offset,
    batches: Vec<Batch>,
}

impl Log {
    fn push(&mut self, epoch: LeaderEpoch, value: u64) {
        let mut builder =
            BatchBuilder::new(Compression::None).base_offset(self.end).leader_epoch(epoch);
        for _ in 0..=value % 3 {
            builder.push_pair(Timestamp(1), None, Some(&value.to_be_bytes()));
        }

        let batch = Batch::parse(builder.build().unwrap()).unwrap();
        self.end = batch.header().next_offset();
        self.batches.push(batch);
    }

    fn checksums(&self) -> Vec<(Offset, u32)> {
        self.batches.iter().map(|it| (it.header().base_offset, it.header().crc)).collect()
    }
}

struct Model {
    source: Log,
    epoch: LeaderEpoch,
    /// Whether the source's metadata has its leader epoch.
    shows_epoch: bool,
    /// Set if the source is known to compact the topic.
    delete_retention: Option<Duration>,
    connection: u64,
    mirror: Log,
    copier: Copier,
    now: Now,
}

impl Model {
    fn new(shows_epoch: bool) -> Self {
        let mut model = Self {
            source: Log::default(),
            epoch: LeaderEpoch::ZERO,
            shows_epoch,
            delete_retention: None,
            connection: 0,
            mirror: Log::default(),
            copier: Copier::new(CopyRules::default(), WallTime::default()),
            now: Now::default(),
        };
        model.copier.restore(None, Offset::ZERO, model.now.wall);
        model
    }

    /// Serves the copier's next request, with at most `count` batches.
    fn serve(&mut self, count: usize) {
        self.now.mono = self.now.mono.after(Duration::from_secs(3));
        let epoch = self.shows_epoch.then_some(self.epoch);

        match self.copier.next_request(self.connection, epoch, self.now.mono) {
            Some(SourceRequest::Range(_)) => {
                let range = SourceRange {
                    start: self.source.start,
                    end: self.source.end,
                    delete_retention: self.delete_retention,
                    ..SourceRange::default()
                };
                let log = LocalLog::new(self.mirror.start, self.mirror.end);
                self.copier.on_range(log, range, self.now);
            }
            Some(SourceRequest::EpochEnd(_)) => self.copier.on_epoch_end(None, self.now),
            Some(SourceRequest::Fetch(offset)) => {
                let batches = self.source.batches.iter();
                let batches = batches.filter(|it| offset < it.header().next_offset()).take(count);
                self.respond(batches.cloned().collect());
            }
            None => {}
        }
    }

    fn respond(&mut self, batches: Vec<Batch>) {
        let fetched = FetchResult {
            high_watermark: self.source.end,
            log_start: self.source.start,
            records: SourceBatches { batches, ..SourceBatches::default() },
        };
        let Some(append) = self.copier.on_fetch(fetched, self.mirror.batches.last(), self.now)
        else {
            return;
        };

        assert_eq!((append.end, append.restart_at), (self.mirror.end, None));
        self.mirror.batches.extend(append.batches.iter().cloned());
        self.mirror.end = self.mirror.batches.last().unwrap().header().next_offset();
        self.copier.on_appended(&append);
    }

    /// An unclean election, after which the source has only its first `count` batches.
    fn lose_tail(&mut self, count: usize) {
        self.source.batches.truncate(count);
        self.source.end =
            self.source.batches.last().map_or(Offset::ZERO, |it| it.header().next_offset());

        self.epoch = self.epoch.next();
        self.connection += u64::from(!self.shows_epoch);
    }

    fn settle(&mut self) {
        (0..40).for_each(|_| self.serve(usize::MAX));
    }
}

#[test]
fn mirror_is_a_prefix_of_its_source_or_stops_and_keeps_its_records() {
    for seed in seed(1)..seed(1) + case_count(400) {
        let _hint = ReplayHint::new(format!("OTTLA_SEED={seed} cargo xtask test -p mirror prefix"));
        let mut random = Random::new(seed);
        let mut model = Model::new(random.once_in(2));

        for _ in 0..60 {
            let before = model.mirror.checksums();
            match random.below(20) {
                0 => model.lose_tail(random.index(model.source.batches.len() + 1)),
                1 => model.connection += 1,
                2 => model.copier = Model::new(false).copier,
                3..=9 => model.source.push(model.epoch, random.next_u64()),
                _ => model.serve(random.index(4)),
            }

            let after = model.mirror.checksums();
            assert!(after.starts_with(&before));
            assert!(after == before || model.source.checksums().starts_with(&after));
        }

        model.settle();
        let is_equal = model.mirror.checksums() == model.source.checksums();
        assert_eq!(model.copier.stop().is_none(), is_equal);
    }
}

#[test]
fn batch_beyond_the_high_watermark_is_corrupt() {
    let mut model = Model::new(true);
    model.source.push(model.epoch, 0);
    model.settle();

    // No checksum covers the base offset.
    let mut flipped = Log { end: Offset(1 << 61), ..Log::default() };
    flipped.push(model.epoch, 3);
    model.source.push(model.epoch, 3);
    *model.source.batches.last_mut().unwrap() = flipped.batches.remove(0);

    model.settle();
    assert_eq!(model.copier.stop().map(|it| it.reason), Some(StopReason::Corrupt));
    assert_eq!(model.mirror.end, Offset(1));
}

#[test]
fn empty_responses_neither_skip_records_nor_count_as_caught_up() {
    let mut model = Model::new(true);
    model.source.push(model.epoch, 0);

    (0..20).for_each(|_| model.serve(0));
    assert!(!model.copier.is_caught_up());

    model.settle();
    assert!(model.copier.is_caught_up());
    assert_eq!(model.mirror.checksums(), model.source.checksums());
}

#[test]
fn raised_retention_applies_only_after_the_mirror_has_caught_up() {
    let hours = |count: u64| Duration::from_secs(count * 3600);
    let rules = |count| CopyRules { delete_retention: Some(hours(count)), ..CopyRules::default() };

    for (catches_up, has_new_leader) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut model = Model::new(true);
        model.copier.set_rules(rules(24), model.now.wall);
        model.source.push(model.epoch, 0);
        model.settle();

        model.now.wall = model.now.wall.plus(hours(12));
        model.copier.set_rules(rules(168), model.now.wall);
        if catches_up {
            model.settle();
        }
        if has_new_leader {
            let checkpoint = model.copier.due_checkpoint(model.mirror.end, model.now.wall);
            assert!(checkpoint.is_some());
            model.copier = Copier::new(rules(168), WallTime::default());
            model.copier.restore(checkpoint, model.mirror.end, model.now.wall);
        }

        // The source has compacted an offset away.
        model.now.wall = model.now.wall.plus(hours(30));
        model.source.end = model.source.end.plus(1);
        model.source.push(model.epoch, 0);
        model.settle();

        let reason = model.copier.stop().map(|it| it.reason);
        assert_eq!(reason, (!catches_up).then_some(StopReason::Stale), "{has_new_leader}");
    }
}

/// A source with one batch at the offsets 3 to 5, and an empty mirror that ends at `end`.
fn empty_mirror_at(end: u64) -> Model {
    let mut model = Model::new(true);
    model.source.push(model.epoch, 2);
    model.source.push(model.epoch, 2);
    model.source.batches.remove(0);
    model.source.start = Offset(3);

    model.mirror = Log { start: Offset(end), end: Offset(end), batches: Vec::new() };
    model
}

#[test]
fn empty_log_that_ends_inside_a_batch_of_the_source_has_diverged() {
    let mut model = empty_mirror_at(4);
    model.settle();

    assert_eq!(model.copier.stop().map(|it| it.reason), Some(StopReason::Diverged));
}

#[test]
fn first_copy_that_was_interrupted_after_its_restart_loses_nothing() {
    let mut model = empty_mirror_at(3);
    model.source.start = Offset(5);
    model.settle();

    assert_eq!((model.mirror.end, model.copier.progress.lost_offsets), (Offset(6), 0));
}

#[test]
fn offsets_before_the_log_are_missing_unless_the_rules_allow_a_later_start() {
    let own_retention = CopyRules { has_own_retention: true, ..CopyRules::default() };
    let start = CopyRules { start: Some(Timestamp(1)), ..CopyRules::default() };

    for (rules, missing) in [(CopyRules::default(), 3), (own_retention, 0), (start, 0)] {
        let mut model = empty_mirror_at(6);
        model.copier.set_rules(rules, model.now.wall);
        model.settle();

        assert_eq!(model.copier.offsets_missing_before(model.mirror.start), missing);
    }
}

#[test]
fn whole_batch_with_another_checksum_is_a_divergence_unless_the_source_is_known_to_compact() {
    let retention = Some(Duration::from_secs(86_400));

    for is_known in [false, true] {
        let mut model = Model::new(true);
        let rules = CopyRules { delete_retention: retention, ..CopyRules::default() };
        model.copier.set_rules(rules, model.now.wall);
        model.delete_retention = if is_known { retention } else { None };
        model.source.push(model.epoch, 0);
        model.settle();

        // The mirrored batch is only in remote storage, and the source has another one in the same epoch.
        model.mirror.batches.clear();
        model.source = Log::default();
        model.source.push(model.epoch, 3);
        model.connection += 1;

        model.settle();
        let reason = model.copier.stop().map(|it| it.reason);
        assert_eq!(reason, (!is_known).then_some(StopReason::Diverged), "{is_known}");
    }
}
