//! A segment that is corrupt on the leader before it is copied.

use anyhow::{Context, Result};
use ottla_conformance::{Driver, ensure_java};
use ottla_testkit::{Node, NodeKind, TempDir};

use super::{TieredTopic, prompt_options};

#[test]
fn corrupt_segment_is_repaired_and_then_copied() -> Result<()> {
    ensure_java!();
    let dir = TempDir::new("tier")?;
    let (bucket, hidden) = (dir.path().join("bucket"), dir.path().join("hidden"));
    std::fs::create_dir(&bucket)?;
    let options =
        prompt_options().with_property("ottla.tier.url", &format!("file://{}", bucket.display()));
    let leader = Node::start(NodeKind::Ottla, options.clone())?;
    let _follower =
        Node::start_broker(NodeKind::Ottla, &leader, options.with_property("node.id", "2"))?;
    let driver = &mut Driver::start(leader.bootstrap())?;
    let mut topic = TieredTopic::create(driver, "orders", &[1, 2])?;
    std::fs::rename(&bucket, &hidden)?;
    topic.write(driver)?;
    let segment = std::fs::File::options()
        .write(true)
        .open(leader.data_dir().join("orders-0/00000000000000000000.log"))?;
    std::os::unix::fs::FileExt::write_all_at(&segment, b"?", 150)?;
    std::fs::rename(&hidden, &bucket)?;
    topic.wait_until_tiered(driver).with_context(|| leader.output_tail())?;
    topic.check(driver).map(drop)
}
