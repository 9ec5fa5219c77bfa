//! `ottla consume` as a group member.

use anyhow::Result;
use ottla_testkit::NodeOptions;

use crate::support::{run_ok, running_node};

#[test]
fn consume_with_count_commits_only_the_printed_records() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let run = |command: &str, stdin| {
        run_ok(
            &Vec::from_iter(["-b", node.bootstrap()].into_iter().chain(command.split(' '))),
            stdin,
        )
    };
    run("topic create t -p 1", "")?;
    // One batch, so that the first poll returns more records than `--count` allows.
    run("produce t", "a\nb\nc\nd\ne\n")?;
    let consume = "consume t --group g --from-beginning";
    assert_eq!(run(&format!("{consume} --count 2"), "")?, "a\nb\n");
    assert_eq!(run(&format!("{consume} --exit-at-end"), "")?, "c\nd\ne\n");
    Ok(())
}
