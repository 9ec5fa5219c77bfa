//! Three copies of each record without a broker: the cost that the machine adds to every cluster, for `cargo xtask
//! bench cluster`.
//!
//! `load copies BYTES RATE SECONDS` starts three processes. The first one takes requests of BYTES bytes, appends them to a
//! file and forwards them to the other two, which append them too and confirm. Then the client gets its answer, and
//! sends the next request when it is due. There is no protocol, no checksum, no sync, and one request in flight. One
//! JSON object goes to stdout.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use ottla_testkit::{ResourceUsage, TempDir};
use serde_json::json;

use crate::client::{percentiles, wait_for_due};

/// As long as an answer to Produce.
const ANSWER: [u8; 64] = [0; 64];

pub(crate) fn run(words: &[&str]) -> Result<()> {
    match words {
        ["keep", bytes, others @ ..] => keep(bytes.parse()?, others),
        [bytes, rate, seconds] => measure(bytes.parse()?, rate.parse()?, seconds.parse()?),
        _ => bail!("load copies BYTES RATE SECONDS"),
    }
}

/// Runs one of the three processes: appends each request, forwards it to `others`, and answers after their answers.
fn keep(bytes: usize, others: &[&str]) -> Result<()> {
    let mut others = others.iter().map(connect).collect::<Result<Vec<_>>>()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let (mut client, _) = listener.accept()?;
    client.set_nodelay(true)?;
    let folder = TempDir::new("copies")?;
    let mut file = std::fs::File::create(folder.path().join("log"))?;
    let (mut request, mut answer) = (vec![0; bytes], ANSWER);
    // The process ends with its client.
    while client.read_exact(&mut request).is_ok() {
        file.write_all(&request)?;
        others.iter_mut().try_for_each(|other| other.write_all(&request))?;
        others.iter_mut().try_for_each(|other| other.read_exact(&mut answer))?;
        client.write_all(&answer)?;
    }
    Ok(())
}

fn connect(address: impl AsRef<str>) -> Result<TcpStream> {
    let stream = TcpStream::connect(address.as_ref())?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Starts a process that keeps copies; returns it with its address.
fn keeper(bytes: usize, others: &[&str]) -> Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["copies", "keep", &bytes.to_string()]).args(others).stdout(Stdio::piped());
    let mut child = command.spawn()?;
    let mut address = String::new();
    BufReader::new(child.stdout.take().context("its output")?).read_line(&mut address)?;
    Ok((child, address.trim().to_owned()))
}

fn measure(bytes: usize, rate: u32, seconds: u32) -> Result<()> {
    let (second, third) = (keeper(bytes, &[])?, keeper(bytes, &[])?);
    let first = keeper(bytes, &[&second.1, &third.1])?;
    let mut leader = connect(&first.1)?;
    let (request, mut answer) = (vec![b'x'; bytes], ANSWER);
    let mut times = Vec::new();
    let begun = Instant::now();
    for number in 0..rate * seconds {
        let due = Duration::from_secs(1) * number / rate;
        wait_for_due(begun, due);
        leader.write_all(&request)?;
        leader.read_exact(&mut answer)?;
        times.push(u64::try_from((begun.elapsed() - due).as_nanos())?);
    }
    let mut keepers = [first.0, second.0, third.0];
    let cpu = keepers.iter().map(|keeper| Ok(ResourceUsage::of(keeper.id())?.cpu));
    let cpu: Duration = cpu.sum::<Result<_>>()?;
    drop(leader);
    keepers.iter_mut().try_for_each(|keeper| keeper.wait().map(drop))?;
    let gigabytes = f64::from(rate * seconds) * bytes as f64 / 1e9;
    let mut figures = percentiles(times)?;
    let cpu = json!(cpu.as_secs_f64() / gigabytes);
    let figures = figures.as_object_mut().context("percentiles are an object")?;
    figures.insert("cpu_seconds_per_gigabyte".into(), cpu);
    println!("{}", json!(figures));
    Ok(())
}
