//! Commands whose standard output and standard error cannot be written.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{NodeOptions, free_port, wait_until};

use crate::support::{check_line, command, running_node};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A pipe whose reader has exited.
fn closed_pipe() -> Result<Stdio> {
    Ok(std::io::pipe()?.1.into())
}

fn full_disk() -> Result<Stdio> {
    Ok(File::options().write(true).open("/dev/full")?.into())
}

fn command_line(line: &str) -> Command {
    command(&Vec::from_iter(line.split(' ')))
}

#[test]
fn commands_keep_their_exit_codes() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let (brokers, config) = (node.bootstrap(), node.properties_file());
    // The exit codes with a closed pipe and with a full disk.
    for (line, codes) in [
        (format!("-b {brokers} topic describe missing"), [6, 6]),
        (format!("-b {brokers} broker list"), [0, 1]),
        (format!("-b {brokers} profile keys"), [0, 1]),
        (format!("storage info -c {}", config.display()), [0, 1]),
        ("completion bash".to_owned(), [0, 1]),
        ("server /nonexistent".to_owned(), [6, 6]),
        ("unknown".to_owned(), [2, 2]),
    ] {
        for (output, code) in [closed_pipe, full_disk].into_iter().zip(codes) {
            let status = command_line(&line).stdout(output()?).stderr(output()?).status()?;
            ensure!(status.code() == Some(code), "{line}: {status}");
        }
    }
    let mut create = command_line(&format!("-b {brokers} topic create a b"));
    ensure!(create.stderr(closed_pipe()?).stdout(Stdio::null()).status()?.success());
    check_line(brokers, "topic describe b", "", "").map(drop)
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn node_keeps_running() -> Result<()> {
    let (port, data) = (free_port()?, ottla_testkit::TempDir::new("closed-output")?);
    let mut dev = command_line(&format!("dev --port {port} --override ottla.http.listener=none"));
    dev.arg("--data").arg(data.path()).env("OTTLA_LOG", "info");
    let mut dev = KilledOnDrop(dev.stdout(closed_pipe()?).stderr(closed_pipe()?).spawn()?);
    let create = || check_line(&format!("127.0.0.1:{port}"), "topic create t", "", "");
    wait_until("the node to create a topic", TIMEOUT, || create().is_ok())?;
    ensure!(dev.0.try_wait()?.is_none());
    Ok(())
}
