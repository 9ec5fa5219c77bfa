//! Runs the examples, which check their own results.

#[path = "../../examples/compaction.rs"]
mod compaction;
#[path = "../../examples/storage.rs"]
mod storage;
#[path = "../../examples/tailing.rs"]
mod tailing;

#[test]
fn examples_run_successfully() {
    compaction::main().expect("compaction");
    storage::main().expect("storage");
    tailing::main().expect("tailing");
}
