//! Tests of the coordinator through its public API. The scripts in `testdata/` contain their expected output: an
//! unindented line is a command, and the indented lines below it are its results. `UPDATE_EXPECT=1` rewrites the
//! expected output.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests may panic, and the lints exempt only functions marked as tests"
)]

mod churn;
mod complexity;
mod consumer;
mod formatting;
mod golden;
mod harness;
mod migration;
mod model;
mod parse;
mod script;
mod share;
mod streams;
mod transactions;

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                script::check(stringify!($name));
            }
        )*
    };
}

scripts! {
    first_rebalance
    member_id_required
    joining_again
    leaving_and_silence
    history
    static_members
    sync_and_heartbeat
    group_size_limit
    offsets_commit_and_fetch
    offsets_delete
    offsets_expire
    describe_list_delete
    appends_fail_or_are_late
    committed_view
    loading
    other_protocols
    closing
    consumer_groups
    consumer_static_members
    consumer_regex
    consumer_commits
    consumer_migration
}
