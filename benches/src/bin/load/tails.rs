//! A client that measures how long records and requests take, for `cargo xtask bench tails`.
//!
//! `load tails BOOTSTRAP steady SECONDS` sends 10 MB/s in records of 1 KiB, ten in each batch, and measures each record
//! from when it was due to when a consumer on another connection has it. `load tails BOOTSTRAP requests SECONDS` sends
//! 1,000 produce requests of one record a second over 100 connections and measures their answers. The load is open:
//! requests are due at fixed times, so a stall counts for every record that it delays. One JSON object goes to
//! stdout. `load tails BOOTSTRAP hold NUMBER` opens connections, each with one ApiVersions request, prints a line, and
//! keeps them until its input ends. `load tails answer` is the lower bound for any broker: it prints its address, and
//! answers `requests` without doing anything. `load tails BOOTSTRAP among SECONDS NUMBER` sends one record after the other
//! to `steady` with acks=all and measures the answers, while another connection writes to NUMBER partitions of the
//! topic `others`, one record for each in a request.
//!
//! The topics must exist.

use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ottla_codec::encode_to_bytes;
use ottla_conformance::load::{PRODUCE_VERSION, produce};
use ottla_conformance::{RawClient, frame};
use ottla_protocol::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, ProduceResponse};

use crate::client::{
    Side, WARM, check, fetch, for_each_value, offset, percentiles, read_answer, wait_for_due,
    wait_for_end,
};

const API_VERSIONS: i16 = 3;

/// Topic and partition of the measured records.
const STEADY: (&str, i32) = ("steady", 0);
const STEADY_EVERY: Duration = Duration::from_millis(1);
const STEADY_RECORDS: usize = 10;
const CONNECTIONS: u32 = 100;
const REQUESTS_EVERY: Duration = Duration::from_millis(100);
const PARTITIONS: u32 = 10;

pub(crate) fn run(words: &[&str]) -> Result<()> {
    match *words {
        [bootstrap, "steady", seconds] => report(steady(bootstrap, seconds.parse()?)?),
        [bootstrap, "requests", seconds] => report(requests(bootstrap, seconds.parse()?)?),
        [bootstrap, "among", seconds, number] => {
            report(among(bootstrap, seconds.parse()?, number.parse()?)?)
        }
        [bootstrap, "hold", number] => hold(bootstrap, number.parse()?),
        ["answer"] => answer_all(),
        _ => bail!("load tails BOOTSTRAP steady|requests|among|hold ..., load tails answer"),
    }
}

fn report(nanos: Vec<u64>) -> Result<()> {
    println!("{}", percentiles(nanos)?);
    Ok(())
}

/// Latencies from when a record was due to when it was consumed, without the records of the first two seconds.
fn steady(bootstrap: &str, seconds: u32) -> Result<Vec<u64>> {
    let begun = Instant::now();
    let done = Arc::new(AtomicBool::new(false));
    let offset = offset(&mut RawClient::connect(bootstrap)?, STEADY, Side::End)?;
    let total = u64::from(seconds) * 1000 * STEADY_RECORDS as u64;
    let consumer = {
        let (bootstrap, done) = (bootstrap.to_owned(), done.clone());
        thread::spawn(move || consume(&bootstrap, offset, total, begun, &done))
    };
    let mut stream = TcpStream::connect(bootstrap)?;
    stream.set_nodelay(true)?;
    let answers = stream.try_clone()?;
    let batches = seconds * 1000;
    let reader = thread::spawn(move || read_answers(answers, batches));
    let mut value = vec![b'x'; 1024 - OVERHEAD];
    for number in 0..batches {
        let due = Duration::from_millis(50) + STEADY_EVERY * number;
        wait_for_due(begun, due);
        let stamp = u64::try_from(due.as_nanos())?.to_be_bytes();
        for (place, byte) in value.iter_mut().zip(stamp) {
            *place = byte;
        }
        let body = encode_to_bytes(&produce(STEADY, 1, &value, STEADY_RECORDS)?, PRODUCE_VERSION)?;
        stream.write_all(&frame(
            ApiKey::Produce,
            PRODUCE_VERSION,
            i32::try_from(number)?,
            &body,
        )?)?;
    }
    reader.join().ok().context("the reader of answers panicked")??;
    let waited = Instant::now();
    while !consumer.is_finished() && waited.elapsed() < Duration::from_secs(30) {
        thread::park_timeout(Duration::from_millis(10));
    }
    done.store(true, Ordering::Release);
    consumer.join().ok().context("the consumer panicked")?
}

// Bytes of a record in a batch besides its value: lengths, attributes, deltas.
const OVERHEAD: usize = 8;

fn read_answers(stream: TcpStream, number: u32) -> Result<()> {
    (0..number).try_for_each(|_| read_answer(&stream))
}

fn consume(
    bootstrap: &str,
    mut offset: i64,
    total: u64,
    begun: Instant,
    done: &AtomicBool,
) -> Result<Vec<u64>> {
    let mut client = RawClient::connect(bootstrap)?;
    let (mut nanos, mut seen) = (Vec::new(), 0);
    while seen < total && !done.load(Ordering::Acquire) {
        let records = fetch(&mut client, STEADY, offset, 1 << 20)?;
        let now = u64::try_from(begun.elapsed().as_nanos())?;
        offset = for_each_value(records, offset, |value| {
            let stamp = value.first_chunk().context("a short record")?;
            let due = u64::from_be_bytes(*stamp);
            if Duration::from_nanos(due) > WARM {
                nanos.push(now.saturating_sub(due));
            }
            seen += 1;
            Ok(())
        })?;
    }
    ensure!(seen == total, "{seen} of {total} records arrived");
    Ok(nanos)
}

/// Latencies from when a request was due to its answer.
fn requests(bootstrap: &str, seconds: u32) -> Result<Vec<u64>> {
    let begun = Instant::now();
    let threads: Vec<_> = (0..CONNECTIONS)
        .map(|number| {
            let bootstrap = bootstrap.to_owned();
            thread::spawn(move || request(&bootstrap, number, seconds, begun))
        })
        .collect();
    let mut nanos = Vec::new();
    for thread in threads {
        nanos.extend(thread.join().ok().context("a connection's thread panicked")??);
    }
    Ok(nanos)
}

fn request(bootstrap: &str, number: u32, seconds: u32, begun: Instant) -> Result<Vec<u64>> {
    let mut client = RawClient::connect(bootstrap)?;
    let partition = i32::try_from(number % PARTITIONS)?;
    let one = produce(("requests", partition), 1, &[b'x'; 100], 1)?;
    let mut nanos = Vec::new();
    let first = Duration::from_millis(200) + REQUESTS_EVERY * number / CONNECTIONS;
    for turn in 0..seconds * 10 {
        let due = first + REQUESTS_EVERY * turn;
        wait_for_due(begun, due);
        check(&client.call(ApiKey::Produce, PRODUCE_VERSION, &one)?)?;
        if due > WARM {
            let late = begun.elapsed().saturating_sub(due);
            nanos.push(u64::try_from(late.as_nanos())?);
        }
    }
    Ok(nanos)
}

/// Latencies from request to answer; each record is sent after the answer to the one before it.
fn among(bootstrap: &str, seconds: u64, others: i32) -> Result<Vec<u64>> {
    let done = Arc::new(AtomicBool::new(false));
    let busy = {
        let (bootstrap, done) = (bootstrap.to_owned(), done.clone());
        thread::spawn(move || keep_busy(&bootstrap, others, &done))
    };
    let mut client = RawClient::connect(bootstrap)?;
    let one = produce(STEADY, -1, &[b'x'; 100], 1)?;
    let begun = Instant::now();
    let mut nanos = Vec::new();
    while begun.elapsed() < WARM + Duration::from_secs(seconds) {
        let sent = Instant::now();
        check(&client.call(ApiKey::Produce, PRODUCE_VERSION, &one)?)?;
        if WARM < begun.elapsed() {
            nanos.push(u64::try_from(sent.elapsed().as_nanos())?);
        }
        // The pause is longer than most answers take, so the rate is nearly the same for every broker.
        thread::park_timeout(Duration::from_millis(2));
    }
    done.store(true, Ordering::Release);
    let requests = busy.join().ok().context("the other client panicked")??;
    ensure!(others == 0 || 0 < requests, "the other client had no answer");
    Ok(nanos)
}

/// Writes a record to each of `others` partitions in one request, until `done`; returns the number of requests.
fn keep_busy(bootstrap: &str, others: i32, done: &AtomicBool) -> Result<u64> {
    let mut client = RawClient::connect(bootstrap)?;
    let mut request = produce(("others", 0), -1, &[b'x'; 100], 1)?;
    for topic in &mut request.topic_data {
        let all = (0..others).map(|partition| {
            let one = produce(("others", partition), -1, &[b'x'; 100], 1)?;
            let data = one.topic_data.into_iter().flat_map(|topic| topic.partition_data).next();
            data.context("a request without a partition")
        });
        topic.partition_data = all.collect::<Result<_>>()?;
    }
    let mut requests = 0;
    while 0 < others && !done.load(Ordering::Acquire) {
        check(&client.call(ApiKey::Produce, PRODUCE_VERSION, &request)?)?;
        requests += 1;
    }
    Ok(requests)
}

fn hold(bootstrap: &str, number: usize) -> Result<()> {
    let ask = ApiVersionsRequest {
        client_software_name: "tails".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let mut held = Vec::with_capacity(number);
    for _ in 0..number {
        let mut client = RawClient::connect(bootstrap)?;
        let _: ApiVersionsResponse = client.call(ApiKey::ApiVersions, API_VERSIONS, &ask)?;
        held.push(client);
    }
    println!("{} connections", held.len());
    wait_for_end();
    Ok(())
}

fn answer_all() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    // These threads end with the process.
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || answer(stream));
        }
    });
    wait_for_end();
    Ok(())
}

fn answer(stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut requests = BufReader::new(stream.try_clone()?);
    let mut answers = stream;
    let body = encode_to_bytes(&ProduceResponse::default(), PRODUCE_VERSION)?;
    loop {
        let mut length = [0; 4];
        requests.read_exact(&mut length)?;
        let mut request = vec![0; usize::try_from(i32::from_be_bytes(length))?];
        requests.read_exact(&mut request)?;
        // The request's header begins with API key and version; the answer's header ends with an empty tag buffer.
        let correlation = request.get(4..8).context("a request without a header")?;
        let length = u32::try_from(correlation.len() + 1 + body.len())?.to_be_bytes();
        answers.write_all(&[&length[..], correlation, &[0], &body[..]].concat())?;
    }
}
