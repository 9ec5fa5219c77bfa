//! Mutants in the cluster code that component tests must detect.

use super::Mutant;

pub(crate) const QUORUM: [Mutant; 3] = [
    Mutant {
        name: "Raft messages are sent before their state is persisted",
        file: "quorum/src/ready.rs",
        find: "        let persist = self.push_persist(writes);\n",
        replace: "        self.send_all(held_messages);\n        let held_messages = Vec::new();\n        let persist = self.push_persist(writes);\n",
        test: "it",
    },
    Mutant {
        name: "a voter loses its epoch in a crash",
        file: "quorum/src/quorum.rs",
        find: "        term: opened.state.term,\n",
        replace: "        term: opened.applied.term,\n",
        test: "it",
    },
    Mutant {
        name: "a voter loses its vote in a crash",
        file: "quorum/src/quorum.rs",
        find: "        vote: opened.state.vote.map_or(0, RaftId::to_wire),\n",
        replace: "        vote: 0,\n",
        test: "it",
    },
];

pub(crate) const RARE: [Mutant; 1] = [Mutant {
    name: "a follower keeps old-epoch records below the leader's log start",
    file: "replica/src/follower.rs",
    find: "log.start < log.end && log.end == leader_log_start",
    replace: "log.end < log.start && log.end == leader_log_start",
    test: "lib",
}];

pub(crate) const REPAIRS: [Mutant; 1] = [Mutant {
    name: "a corrupt replica truncates without the leader's confirmation",
    file: "partitions/src/directories/leader_checks.rs",
    find: "        if let Some(end) = leader_end {",
    replace: "        if let Some(end) = leader_end.or(Some(Offset::ZERO)) {",
    test: "log_sizes",
}];

pub(crate) const OFFSETS: [Mutant; 1] = [Mutant {
    name: "OffsetFetch ignores pending transactional offsets",
    file: "group/src/shard/fetch.rs",
    find: "return Err(GroupError::UnstableOffsetCommit);",
    replace: "return Ok(value);",
    test: "it",
}];
