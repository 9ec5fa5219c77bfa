//! Storage bugs from Ottla 0.1.1, expressed as changes to the current code. A bug needs several changes if more than
//! one check now prevents it.

/// A source change that an environment variable enables, so that one build contains all the bugs.
#[derive(PartialEq)]
pub(crate) struct SwitchableMutation {
    /// The path relative to `crates`.
    pub(crate) file: &'static str,
    /// A string that occurs exactly once in the file.
    pub(crate) find: &'static str,
    /// The replacement. `$on` expands to whether the switch is enabled, and `$found` to the matched string.
    pub(crate) replace: &'static str,
}

pub(crate) struct StorageMutant {
    pub(crate) name: &'static str,
    pub(crate) switches: &'static [SwitchableMutation],
    pub(crate) detector: Detector,
}

/// The quickest known way for the simulation to detect a bug.
pub(crate) enum Detector {
    /// Random runs with these options of `cargo xtask sim`.
    Plan(&'static str),
    /// The name of a test in `crates/server/tests/node` or `faults`.
    Scenario(&'static str),
}

const REPLAY_WITHOUT_VERIFYING: SwitchableMutation = SwitchableMutation {
    file: "log/src/journal/restore.rs",
    find: "let end = position.saturating_add(bytes.len() as u64);",
    replace: "if $on { file.write_at(&[bytes], position)?; return Ok(RestoreOutcome::Restored(bytes.len() as u64)); } $found",
};

const CREATE_WITHOUT_CHECKING: SwitchableMutation = SwitchableMutation {
    file: "log/src/partition/create.rs",
    find: "check_no_existing_log(&location, topic_id, start)?",
    replace: "(!$on && $found)",
};

pub(crate) const MUTANTS: [StorageMutant; 17] = [
    StorageMutant {
        name: "replay overwrites a segment that was compacted or moved",
        switches: &[
            REPLAY_WITHOUT_VERIFYING,
            SwitchableMutation {
                file: "log/src/journal/replay.rs",
                find: "let same_file = marker",
                replace: "let same_file = $on || marker",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only compaction,directory-moves,kill"),
    },
    StorageMutant {
        name: "replay undoes a follower's truncation",
        switches: &[
            REPLAY_WITHOUT_VERIFYING,
            SwitchableMutation {
                file: "log/src/partition/truncate.rs",
                find: "self.sync_and_remove_markers(self.end.next())?;",
                replace: "if !$on { $found }",
            },
        ],
        detector: Detector::Scenario("replay_does_not_undo_a_truncation"),
    },
    StorageMutant {
        name: "a moved log uses the journal of its old log directory",
        switches: &[
            SwitchableMutation {
                file: "log/src/partition/group_commit.rs",
                find: "journal.contains_partition_dir(&self.location.dir)",
                replace: "($on || $found)",
            },
            SwitchableMutation {
                file: "partitions/src/partition.rs",
                find: "    state: StateLock<PartitionInner<S>>,",
                replace: "$found first: Arc<DirectoryHandle<S>>,",
            },
            SwitchableMutation {
                file: "partitions/src/partition.rs",
                find: "            directory: ArcSwap::new(dir_handle),",
                replace: "first: dir_handle.clone(), $found",
            },
            SwitchableMutation {
                file: "partitions/src/partition.rs",
                find: "self.directory.load().request_flush(self.clone(), urgent);",
                replace: "if $on { self.first.request_flush(self.clone(), urgent) } else { $found }",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only directory-moves,power-cut"),
    },
    StorageMutant {
        name: "a frame whose padding hit ENOSPC is replayed after compaction",
        switches: &[
            REPLAY_WITHOUT_VERIFYING,
            SwitchableMutation {
                file: "log/src/journal/mod.rs",
                find: "let len = if low_on_space {",
                replace: "let len = if low_on_space && !$on {",
            },
            SwitchableMutation {
                file: "log/src/journal/mod.rs",
                find: "open.file.set_len(open.reserved)?;",
                replace: "if !$on { $found }",
            },
            SwitchableMutation {
                file: "log/src/journal/mod.rs",
                find: "        if written != Some(true) {",
                replace: "$found if $on && written.is_none() { added.iter().for_each(|it| it.0.incarnation.leak()); }",
            },
            SwitchableMutation {
                file: "log/src/reserve.rs",
                find: "self.free_space().is_ok_and(|free| free < self.size)",
                replace: "!$on && $found",
            },
            SwitchableMutation {
                file: "partitions/src/flusher.rs",
                find: "        if !suspend {",
                replace: "        if !suspend || $on {",
            },
            SwitchableMutation {
                file: "log/src/journal/incarnation.rs",
                find: "    pub(crate) fn marker_path_in(&self, dir: &Path) -> PathBuf {",
                replace: "pub(crate) fn leak(&self) { self.last_file.store(u64::MAX, Ordering::Release); } $found \
                          if self.last_file.load(Ordering::Acquire) == u64::MAX { return dir.join(\"absent\"); }",
            },
        ],
        detector: Detector::Scenario(
            "frame_from_a_nearly_full_disk_is_not_replayed_after_compaction",
        ),
    },
    StorageMutant {
        name: "records that the journal could not read back count as durable",
        switches: &[SwitchableMutation {
            file: "log/src/journal/mod.rs",
            find: "share.outcome.get_or_init(|| read)",
            replace: "share.outcome.get_or_init(|| if $on { Ok(()) } else { read })",
        }],
        detector: Detector::Scenario(
            "record_that_the_journal_cannot_read_is_durable_if_acknowledged",
        ),
    },
    StorageMutant {
        name: "a partition behind a symbolic link is created again",
        switches: &[
            CREATE_WITHOUT_CHECKING,
            SwitchableMutation {
                file: "log/src/storage/fs.rs",
                find: "            if metadata.is_symlink() {",
                replace: "$found if $on { continue; }",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only symlink-partition"),
    },
    StorageMutant {
        name: "a new topic adopts the directory of a deleted one",
        switches: &[
            CREATE_WITHOUT_CHECKING,
            SwitchableMutation {
                file: "partitions/src/directories/find_logs.rs",
                find: "            Ok(None) => rename_to_stray(),",
                replace: "Ok(None) | Err(OpenError::WrongTopic { .. }) if $on => Ok(LogOnDisk::Missing), $found",
            },
        ],
        detector: Detector::Plan("--brokers 2 --controllers 1 --only recreate-topics,kill"),
    },
    StorageMutant {
        name: "a replica whose directory was removed leads with an empty log",
        switches: &[SwitchableMutation {
            file: "partitions/src/directories/incomplete_replicas.rs",
            find: "        if !request.log_expected {",
            replace: "if $on { return false; } $found",
        }],
        detector: Detector::Plan("--brokers 2 --controllers 1 --only lost-partition"),
    },
    StorageMutant {
        name: "the first local offset is checkpointed as the log start offset",
        switches: &[SwitchableMutation {
            file: "partitions/src/partition/checkpoints.rs",
            find: "replica.log().requested_log_start_offset()",
            replace: "if $on { replica.log().log_start_offset() } else { $found }",
        }],
        detector: Detector::Scenario(
            "records_that_kafka_has_tiered_are_not_checkpointed_as_deleted",
        ),
    },
    StorageMutant {
        name: "ENOSPC fails the log directory",
        switches: &[SwitchableMutation {
            file: "log/src/storage/shortage.rs",
            find: "        match (error.kind(), error.raw_os_error()) {",
            replace: "$found (io::ErrorKind::StorageFull, _) if $on => None,",
        }],
        detector: Detector::Plan("--brokers 1 --only full-disk"),
    },
    StorageMutant {
        name: "a node needs free space to start",
        switches: &[SwitchableMutation {
            file: "log/src/reserve.rs",
            find: "        let established = self.read_remaining()",
            replace: "if $on { self.grow_to(self.size)?; } $found",
        }],
        detector: Detector::Plan("--brokers 1 --only full-disk,kill"),
    },
    StorageMutant {
        name: "deleting a topic frees no space on a full disk",
        switches: &[SwitchableMutation {
            file: "partitions/src/directories/delete.rs",
            find: "        let rename = || log.rename_for_deletion_without_sync(name, path, *unique_id);",
            replace: "if $on && dir.handle.is_low_on_space() { return Ok(None); } $found",
        }],
        detector: Detector::Plan("--brokers 1 --only free-by-topic-deletion"),
    },
    StorageMutant {
        name: "a partition stays unwritable after space returns",
        switches: &[SwitchableMutation {
            file: "log/src/reserve.rs",
            find: "        if !self.may_replenish() {",
            replace: "if $on { return Ok(false); } $found",
        }],
        detector: Detector::Plan("--brokers 1 --only full-disk"),
    },
    StorageMutant {
        name: "a replica on a full disk keeps its leadership",
        switches: &[SwitchableMutation {
            file: "partitions/src/directories/assignments.rs",
            find: "    state.leader.is_some() && state.isr",
            replace: "!$on && $found",
        }],
        detector: Detector::Plan("--brokers 3 --only full-disk"),
    },
    StorageMutant {
        name: "one EMFILE fails the journal",
        switches: &[SwitchableMutation {
            file: "log/src/journal/mod.rs",
            find: "ignore_shortage(self.write_frame(state))",
            replace: "match self.write_frame(state) { \
                      Err(error) if $on && Shortage::of(&error) == Some(Shortage::Descriptors) \
                      => Err(io::Error::other(error.to_string())), other => ignore_shortage(other) }",
        }],
        detector: Detector::Scenario("journal_is_created_despite_a_lack_of_descriptors"),
    },
    StorageMutant {
        name: "a repaired replica can lead before it has its records again",
        switches: &[
            SwitchableMutation {
                file: "partitions/src/directories/corruption.rs",
                find: "Some(until) <= partition.with_log(|log| log.end_offset())",
                replace: "$on || $found",
            },
            SwitchableMutation {
                file: "partitions/src/directories/assignments.rs",
                find: "state.replicas.iter().copied().filter(is_lost)",
                replace: "$found.filter(|_| !$on)",
            },
        ],
        detector: Detector::Scenario(
            "repaired_replica_stays_offline_until_it_has_its_records_again",
        ),
    },
    StorageMutant {
        name: "the metadata log has no reserved space",
        switches: &[
            SwitchableMutation {
                file: "metadata-service/src/quorum/disk/space.rs",
                find: "self.reserve.retry(Priority::Metadata, write)",
                replace: "let mut write = write; if $on { write() } else { $found }",
            },
            SwitchableMutation {
                file: "log/src/reserve.rs",
                find: "        if before <= len {\n            return Ok(false);",
                replace: "if $on { return Ok(false); } $found",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only free-by-retention"),
    },
];
