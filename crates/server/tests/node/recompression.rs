//! `compression.type` and the compression levels: the size of recompressed records on disk.

use ottla_testkit::NodeOptions;

use crate::support::{run_ok, running_node};

/// Text that higher levels compress better.
fn compressible_text() -> String {
    let words = ["offset", "leader", "epoch", "replica", "segment", "batch", "group", "record"];
    let mut state = 7_u32;
    let mut word = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        words[(state >> 20) as usize % words.len()]
    };
    (0..20_000).map(|number| format!("{} {} ", word(), number % 97)).collect()
}

#[test]
fn compression_level_affects_stored_size() {
    let node = running_node(NodeOptions::default()).unwrap();
    let text = compressible_text();
    let stored_size = |codec: &str, level: &str| {
        let topic = format!("{codec}{level}");
        let (codec, level) =
            (format!("compression.type={codec}"), format!("compression.{codec}.level={level}"));
        let create = ["-b", node.bootstrap(), "topic", "create", &topic, "-p", "1"];
        run_ok(&[&create[..], &["-c", &codec, "-c", &level]].concat(), "").unwrap();
        run_ok(&["-b", node.bootstrap(), "produce", &topic, "--whole"], &text).unwrap();
        let consume = ["-b", node.bootstrap(), "consume", &topic, "--from-beginning", "-e"];
        assert_eq!(run_ok(&consume, "").unwrap().trim_end_matches('\n'), text);
        let log = node.dir().join(format!("data/{topic}-0/00000000000000000000.log"));
        std::fs::metadata(log).unwrap().len()
    };
    for (codec, low, high) in [("gzip", "1", "9"), ("zstd", "1", "19")] {
        let (fast, small) = (stored_size(codec, low), stored_size(codec, high));
        assert!(small < fast && fast < text.len() as u64, "{codec}: {fast} at {low}, {small}");
    }
    // As documented, lz4 has only one level.
    assert_eq!(stored_size("lz4", "1"), stored_size("lz4", "17"));
}
