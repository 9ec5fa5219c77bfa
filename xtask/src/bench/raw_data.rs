//! Saves the raw data of a benchmark, with the git commit and a description of the machine.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use crate::process;
use crate::workspace::Workspace;

/// Writes `benches/runs/NAME-TIME-COMMIT.json` and returns its path.
pub(super) fn save(workspace: &Workspace, name: &str, runs: Value) -> Result<PathBuf> {
    let first_line = |program: &str, arguments: &[&str]| {
        let output = process::capture_stdout(
            Command::new(program).args(arguments).current_dir(&workspace.root),
        );
        output.ok().and_then(|text| text.lines().next().map(str::to_owned)).unwrap_or_default()
    };
    let time = first_line("date", &["-u", "+%Y-%m-%dT%H%MZ"]);
    let commit = first_line("git", &["rev-parse", "--short", "HEAD"]);
    let cpu_info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name\t: "));
    let mut raw = json!({
        "time": time,
        "commit": commit,
        "command": std::env::args().skip(1).collect::<Vec<_>>().join(" "),
        "machine": {
            "processor": model,
            "cores": std::thread::available_parallelism().map_or(0, usize::from),
            "kernel": first_line("uname", &["-sr"]),
            "java": first_line("java", &["--version"]),
        },
        "kafka": "4.3.1",
    });
    raw["runs"] = runs;
    let file = workspace.root.join(format!("benches/runs/{name}-{time}-{commit}.json"));
    // One line per run keeps the file short and its diffs readable.
    std::fs::write(&file, raw.to_string().replace("[{", "[\n{").replace("},{", "},\n{") + "\n")?;
    println!("raw data: {}", file.display());
    Ok(file)
}
