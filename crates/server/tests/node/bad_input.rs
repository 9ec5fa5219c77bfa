//! Input lines and files with errors: the valid part is used, and the error reports where the invalid part is.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Folder, NodeOptions, run_bounded};

use crate::support::{binary, check_failure, json, ottla, ottla_with, running, succeeds};

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn what_is_right_arrives_and_the_error_says_where_the_rest_is() -> Result<()> {
    let node = running(NodeOptions::default())?;
    let at = node.bootstrap();
    for topic in ["keyed", "large", "tool", "orders"] {
        succeeds(&["-b", at, "topic", "create", topic, "-p", "1"], "")?;
    }
    let values = |topic: &str| {
        succeeds(&["-b", at, "consume", topic, "--from-beginning", "--exit-at-end"], "")
    };

    // More lines than fit in one batch, then a line without a key; all have Windows line endings.
    let good: String = (1..=3000).map(|number| format!("k:{number}\r\n")).collect();
    let input = format!("{good}no key\r\nk:after\r\n");
    let ran = ottla_with(&["-b", at, "produce", "keyed", "-K", ":"], &input)?;
    check_failure("a bad line", &ran, 2, &["line 3001: ", "\"no key\"", "3000 records arrived"])?;
    ensure!(values("keyed")? == good.replace("k:", "").replace('\r', ""));

    // A record that the broker rejects, on a last line without a line ending.
    let large = "x".repeat(2_000_000);
    let ran = ottla_with(&["-b", at, "produce", "large"], &format!("one\ntwo\n{large}"))?;
    check_failure("a large record", &ran, 1, &["line 3: ", "MESSAGE_TOO_LARGE", "2 records"])?;
    ensure!(values("large")? == "one\ntwo\n");

    let folder = Folder::new("bad-input")?;
    let link = folder.path().join("kafka-console-producer.sh");
    std::os::unix::fs::symlink(binary(), &link)?;
    let mut command = std::process::Command::new(link);
    command.args(["--bootstrap-server", at, "--topic", "tool"]);
    let ran = run_bounded(&mut command, &format!("one\n{large}\nthree"), LIMIT)?;
    check_failure(
        "kafka-console-producer",
        &ran,
        1,
        &["(line 2)", "2 records arrived, 1 did not"],
    )?;
    ensure!(values("tool")? == "one\nthree\n");

    // Offsets from a spreadsheet, and an address without a host.
    let here = format!(":{}", at.rsplit(':').next().unwrap_or_default());
    succeeds(&["-b", &here, "produce", "orders"], "one\ntwo\nthree")?;
    let file = |name: &str, text: &str| -> Result<String> {
        let path = folder.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let reset = |path: &str| {
        ottla(&["-b", &here, "group", "reset-offsets", "g", "--from-file", path, "--yes"])
    };
    let saved = file("saved.csv", "\u{feff}Topic;Partition;Offset\r\norders;0;2\r\n;;\r\n")?;
    let ran = reset(&saved)?;
    ensure!(ran.code == Some(0), "{}", ran.stderr);
    let wrong = reset(&file("misspelt.csv", "orders,0,1\nordres,0,1\n")?)?;
    let says = "misspelt.csv, line 2: topic ordres does not exist; did you mean orders?";
    check_failure("a misspelt topic", &wrong, 1, &[says])?;
    let group = json(&["-b", at, "group", "describe", "g"])?;
    ensure!(group[0]["offsets"][0]["committed"] == 2, "{group}");
    Ok(())
}
