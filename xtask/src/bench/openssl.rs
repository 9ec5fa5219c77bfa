//! The floor of `bench compare --tls`: what `openssl s_server` takes to receive the same bytes into a file, and to send them
//! from it. It has no requests, no checksums and no answers.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Process, TempDir, free_port, wait_until};

use super::compare::{CONSUME, KIB};
use super::report::Measured;
use crate::workspace;

const LIMIT: Duration = Duration::from_secs(60);
/// What Java's clients and both brokers agree on.
const SUITE: [&str; 3] = ["-tls1_3", "-ciphersuites", "TLS_AES_256_GCM_SHA384"];

/// Moves as many bytes as `records` of 1 KiB have, in each direction.
pub(super) fn measure(round: u32, records: u64) -> Result<Vec<Measured>> {
    let folder = TempDir::new("openssl")?;
    let (folder, bytes) = (folder.path(), records * 1024);
    let measured = |workload, server: &Process, begun: Instant| {
        let usage = server.usage()?;
        anyhow::Ok(Measured {
            round,
            contestant: "openssl s_server".to_owned(),
            workload,
            records,
            record_bytes: 1024,
            records_per_second: records as f64 / begun.elapsed().as_secs_f64(),
            broker_cpu: usage.cpu,
            broker_resident: usage.resident,
            tool_line: String::new(),
        })
    };
    let source = folder.join("source");
    std::io::copy(&mut std::io::repeat(b'x').take(bytes), &mut File::create(&source)?)?;

    let (server, _input, mut client) = serve(folder, "received", &[])?;
    let begun = Instant::now();
    crate::process::run(client.arg("-no_ign_eof").stdin(File::open(&source)?))?;
    let whole = || std::fs::metadata(folder.join("received")).is_ok_and(|file| bytes <= file.len());
    wait_until("all bytes at openssl", LIMIT, whole)?;
    let received = measured(KIB, &server, begun)?;

    let (server, _input, mut client) = serve(folder, "log", &["-WWW"])?;
    let begun = Instant::now();
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    client.stdin.take().context("stdin")?.write_all(b"GET /source HTTP/1.0\r\n\r\n")?;
    let read = std::io::copy(&mut client.stdout.take().context("stdout")?, &mut std::io::sink())?;
    client.wait()?;
    ensure!(bytes <= read, "openssl has sent {read} of {bytes} bytes");
    Ok(vec![received, measured(CONSUME, &server, begun)?])
}

/// Starts a server that runs until its input is closed, and returns the command of its client.
fn serve(
    folder: &Path,
    output: &str,
    flags: &[&str],
) -> Result<(Process, impl Write + use<>, Command)> {
    let address = format!("127.0.0.1:{}", free_port()?);
    let mut server = Command::new("openssl");
    server
        .args(["s_server", "-quiet", "-num_tickets", "0", "-accept", &address])
        .args(SUITE)
        .args(flags);
    server.arg("-cert").arg(workspace::root().join("crates/tls/tests/stores/server.pem"));
    let (server, input) =
        Process::start_with_stdin(server.current_dir(folder), &folder.join(output))?;
    wait_until("openssl s_server", LIMIT, || TcpStream::connect(&address).is_ok())?;
    let mut client = Command::new("openssl");
    client.args(["s_client", "-quiet", "-nocommands", "-connect", &address]).args(SUITE);
    client.stderr(Stdio::null());
    Ok((server, input, client))
}
