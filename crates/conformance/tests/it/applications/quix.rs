//! Quix Streams with `processing_guarantee="exactly-once"`. It counts the records of each key, so correct output
//! equals the input.

use std::process::Command;

use anyhow::Result;
use ottla_testkit::peer_path;

use super::pipeline::{Guarantee, Input, Pipeline};
use super::{check_documented, run, sources_dir};

#[test]
fn counts_exactly_once_through_an_application_kill() -> Result<()> {
    ensure_peer!("quix");
    let mut pipeline = Pipeline::start(Input::Topic)?;
    start_with_state(&mut pipeline, "first")?;
    pipeline.check_output(Guarantee::ExactlyOnce)?;
    pipeline.pause_when(Pipeline::has_open_transaction)?;
    // With an empty state directory, the counts can only come from the changelog topic. Each process has a random
    // transactional id, so the open transaction ends only when the coordinator aborts it after its timeout.
    start_with_state(&mut pipeline, "second")?;
    pipeline.check_recovery(Guarantee::ExactlyOnce)?;
    let print_version = "import importlib.metadata as m; print(m.version('quixstreams'))";
    check_documented(
        "Quix Streams",
        run(python().args(["-c", print_version]), "")?,
        "the application is killed during a transaction, and restores its state from the changelog",
        "counts per key, exactly once",
    )
}

fn start_with_state(pipeline: &mut Pipeline, state_dir: &str) -> Result<()> {
    let mut command = python();
    command.arg(sources_dir("quix").join("count.py")).arg(pipeline.bootstrap());
    pipeline.start_application(command.arg(pipeline.dir().join(state_dir)))
}

fn python() -> Command {
    Command::new(peer_path("quix/bin/python"))
}
