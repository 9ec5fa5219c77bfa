//! Imports from a source that crashes, loses records in unclean elections and applies retention.

use futures_util::FutureExt as _;
use ottla_log::storage::CrashMode;
use ottla_record::Batches;
use ottla_replica::{Assignment, FollowerFetch, Replica, Replication};
use ottla_testkit::{Random, case_count};
use ottla_tier::*;
use ottla_types::*;

use crate::fixture::{Consumer, Fixture, START, lead, partition, recover};

const DIRECTORY: &str = "t-BwcHBwcHBwcHBwcHBwcHBw";
const OLDER_DIRECTORY: &str = "t-AAAAAAAAAAAAAAAAAAAABw";

type BatchSummary = (Offset, usize, Option<LeaderEpoch>);

/// An empty read-only topic in another cluster, on the same bucket.
fn importer_of(source: &Fixture) -> Fixture {
    let mut importer = Fixture::new();
    (importer.remote.objects, importer.policy.mode) =
        (source.remote.objects.clone(), Mode::ReadOnly);
    importer.replica = lead(recover(&importer.storage), FIRST_OWN_EPOCH.0);
    importer.copies = 1 << 32;
    importer
}

fn scan(importer: &Fixture) -> Result<Option<Import>, ReadError> {
    let keys: Vec<_> = importer.remote.objects.borrow().keys().cloned().collect();
    let target = (TopicId(Uuid([1; 16])), &[OLDER_DIRECTORY, DIRECTORY].map(String::from)[..]);
    SourcePartition::default()
        .scan(target, &keys, &importer.layout, &importer.remote)
        .now_or_never()
        .unwrap()
}

fn commit(importer: &mut Fixture) -> Option<Import> {
    let (known, mut import, start) =
        (importer.segments(), scan(importer).unwrap()?, importer.log().log_start_offset());
    import.skip_deleted(&known);
    import.commit((&partition(), start), &known, &importer.remote).now_or_never().unwrap().unwrap();
    Some(import)
}

fn import(importer: &mut Fixture) {
    let Some(import) = commit(importer) else { return };
    let _changes = importer.replica.skip_remote_records(import.start, import.end, START).unwrap();
    importer.replica.delete_records(import.start.min(importer.replica.high_watermark())).unwrap();
    importer.plan();
}

/// The offset, size and leader epoch of each remote batch, and the first offsets of the aborted transactions.
fn read_all(fixture: &mut Fixture) -> (Vec<BatchSummary>, Vec<Offset>) {
    let (mut consumer, mut batches, mut aborted) = (Consumer::new(1 << 20), Vec::new(), Vec::new());
    let (mut offset, end) = (
        fixture.log().log_start_offset(),
        fixture.replica.last_stable_offset().min(fixture.log().local_log_start_offset()),
    );
    while offset < end {
        let read = consumer.read(fixture, offset.0, 300).unwrap();
        for batch in Batches::new(read.to_bytes()).map(Result::unwrap) {
            let header = *batch.header();
            ottla_record::check_crc(&batch.into_bytes()).unwrap();
            batches.push((header.base_offset, header.total_len(), header.leader_epoch));
        }
        aborted.extend(read.aborted.iter().map(|it| it.first_offset));
        offset = read.next_offset;
    }
    aborted.sort();
    aborted.dedup();
    (batches, aborted)
}

/// Makes the source lose its records from `offset` on, as in an unclean election.
fn lose_records(source: &mut Fixture, offset: Offset) {
    source.log().truncate_to(offset).unwrap();
    source.replica = lead(recover(&source.storage), source.replica.role().epoch().0 + 1);
}

#[test]
fn importer_has_the_records_of_the_sources_last_lineage() {
    for seed in 0..case_count(100) {
        let (mut random, mut source) = (Random::new(seed), Fixture::new());
        let mut importer = importer_of(&source);
        for _ in 0..25 {
            let (start, end) = (source.log().local_log_start_offset(), source.log().end_offset());
            match random.below(8) {
                0 if start < end => {
                    lose_records(&mut source, start.plus(random.below(end.since(start))))
                }
                1 => source.copy_all(),
                2 => source.tier(),
                3 => import(&mut importer),
                _ => source.append_segments(1, 1 + random.index(4), 1 + random.index(200)),
            }
        }
        // The importer's end never moves back, so the source must pass its discarded offsets.
        source.append_segments(1, 100, 1);
        source.append(Some(1), 5);
        source.roll();
        source.end_transaction(1, false);
        source.roll();
        source.tier();
        import(&mut importer);
        let (mut expected, aborted) = read_all(&mut source);
        expected.iter_mut().for_each(|batch| batch.2 = Some(LeaderEpoch(0)));
        assert_eq!(read_all(&mut importer), (expected, aborted), "seed {seed}");
        let version = importer.segments().version();
        import(&mut importer);
        assert_eq!(importer.segments().version(), version, "seed {seed}");
    }
}

#[test]
fn expired_imports_leave_the_catalog_but_not_the_bucket() {
    let mut source = Fixture::new();
    source.append_segments(3, 2, 10);
    source.tier();
    let (mut importer, objects) = (importer_of(&source), source.remote.objects.borrow().clone());
    import(&mut importer);
    importer.replica.delete_records(Offset(4)).unwrap();
    let plan = importer.plan();
    importer.delete(&plan).unwrap();
    import(&mut importer);
    assert_eq!((plan.delete.len(), importer.segments().iter().count()), (2, 1));
    assert_eq!(*source.remote.objects.borrow(), objects);
}

#[test]
fn importer_follows_the_log_start_of_a_restored_source() {
    for (deleted_before, copies_again, expected) in [(2, true, 2), (6, false, 6), (8, false, 8)] {
        let mut lost = Fixture::new();
        lost.append_segments(2, 2, 10);
        lost.tier();
        let objects = lost.remote.objects.take().into_iter();
        *lost.remote.objects.borrow_mut() =
            objects.map(|(key, it)| (key.replace(DIRECTORY, OLDER_DIRECTORY), it)).collect();
        let mut source = importer_of(&lost);
        import(&mut source);
        source.policy.mode = Mode::Enabled;
        source.append_segments(2, 2, 10);
        source.tier();
        let mut importer = importer_of(&source);
        import(&mut importer);
        assert_eq!(read_all(&mut importer).0.len(), 8);

        source.replica.delete_records(Offset(deleted_before)).unwrap();
        let plan = source.plan();
        source.delete(&plan).unwrap();
        if copies_again {
            source.append_segments(1, 2, 10);
            source.tier();
        }
        import(&mut importer);
        assert_eq!(importer.log().log_start_offset(), Offset(expected));
        assert_eq!(read_all(&mut importer).0.len(), read_all(&mut source).0.len());
    }
}

#[test]
fn late_import_never_replaces_own_records() {
    let mut source = Fixture::new();
    source.append_segments(1, 2, 10);
    source.tier();
    let mut importer = importer_of(&source);
    import(&mut importer);
    importer.policy.mode = Mode::Enabled;
    importer.append_segments(1, 2, 77);
    source.append_segments(1, 2, 10);
    source.tier();
    import(&mut importer);
    importer.apply_local_retention().unwrap();
    assert_eq!(importer.log().local_log_start_offset(), Offset(2));
    importer.tier();
    let epochs: Vec<_> =
        read_all(&mut importer).0.into_iter().map(|batch| batch.2.unwrap().0).collect();
    assert_eq!(epochs, [0, 0, 2, 2]);
}

#[test]
fn open_transaction_hides_its_records_and_fences_no_new_producer() {
    let mut source = Fixture::new();
    source.append(Some(1), 10);
    source.end_transaction(1, true);
    source.append(Some(2), 10);
    source.roll();
    source.end_transaction(2, true);
    source.tier();
    let mut importer = importer_of(&source);
    import(&mut importer);
    importer.restart(importer.storage.crash(CrashMode::Nothing));
    assert_eq!(
        (importer.replica.last_stable_offset(), importer.log().producer_count()),
        (Offset(2), 1)
    );
    assert_eq!(importer.log().ownerless_transactions().collect::<Vec<_>>(), [ProducerId(2)]);
    importer.end_transaction(2, false);
    importer.append(Some(2), 10);
    assert_eq!(
        (read_all(&mut importer).1, importer.log().ownerless_transactions().count()),
        (vec![Offset(2)], 0)
    );
}

#[test]
fn imported_records_are_committed_only_once_the_followers_have_them() {
    let mut source = Fixture::new();
    source.append_segments(1, 2, 10);
    source.tier();
    let mut importer = importer_of(&source);
    import(&mut importer);
    let nodes = vec![NodeId(1), NodeId(2)];
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(3),
        partition_epoch: PartitionEpoch(3),
        replicas: nodes.clone(),
        isr: nodes,
        recovering: false,
    };
    let (replication, settings) = (
        Replication { own: NodeId(1), leader: Some(NodeId(1)), assignment },
        *importer.replica.settings(),
    );
    importer.replica =
        Replica::new(recover(&importer.storage), &replication, settings, None, MonoTime::ZERO);
    source.append_segments(1, 2, 10);
    source.tier();
    import(&mut importer);
    assert_eq!(
        (importer.replica.high_watermark(), importer.log().end_offset()),
        (Offset(0), Offset(4))
    );
    let fetch = FollowerFetch {
        node: NodeId(2),
        broker_epoch: None,
        offset: Offset(4),
        log_start: Offset(0),
        eligible: true,
    };
    assert_eq!(
        importer.replica.on_follower_fetch(&fetch, MonoTime::ZERO).unwrap().committed,
        Some(Offset(4))
    );

    // Disabling tiered storage drops the uncommitted imports too.
    source.append_segments(1, 2, 10);
    source.tier();
    import(&mut importer);
    importer.log().set_tiering(None);
    let config = importer.log().config().clone();
    assert_eq!(importer.replica.set_settings(settings, config).committed, Some(Offset(6)));
}

#[test]
fn gaps_are_reported_and_corrupt_manifests_rejected() {
    let mut source = Fixture::new();
    source.append_segments(3, 2, 10);
    source.tier();
    let key = source.layout.keys(&partition(), source.segments().iter().nth(1).unwrap()).manifest();
    source.remote.objects.borrow_mut().insert(key.clone(), "{}".into());
    assert!(matches!(scan(&source), Err(ReadError::Corrupt { key: found, .. }) if found == key));
    source.remote.objects.borrow_mut().remove(&key);
    assert_eq!(scan(&source).unwrap().unwrap().gaps, Vec::from_iter(Some(Offset(2)..Offset(4))));
}

#[test]
fn backup_of_version_1_is_read_and_any_change_is_rejected() {
    let object = include_bytes!("backup-1.jsonl");
    let backup = Backup::decode(object).unwrap();
    assert_eq!(
        (&backup.topics["orders"].log_starts[&0], &backup.groups["billing"].offsets["orders"][&0]),
        (&7, &9)
    );
    assert_eq!(backup.encode(), object[..]);
    for at in 0..object.len() - 1 {
        let mut changed = object.to_vec();
        changed[at] ^= 1;
        assert!(Backup::decode(&changed).is_err(), "byte {at}");
    }
}
