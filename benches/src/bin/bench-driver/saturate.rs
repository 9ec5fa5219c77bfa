//! The client of `cargo xtask bench cores`. It does as little as possible, to leave the cores to the broker.
//!
//! `bench-driver saturate produce|consume BOOTSTRAP CONNECTIONS SECONDS BYTES_MAX` gives each connection a thread and
//! one partition of the topic `bench`. A producer repeats one prebuilt request with `acks=all`, and stops early once it
//! has sent its share of BYTES_MAX. A consumer reads its partition again and again.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ottla_codec::encode_to_bytes;
use ottla_conformance::produce_requests::{PRODUCE_VERSION, build_produce_request};
use ottla_conformance::{RawClient, encode_frame};
use ottla_protocol::ApiKey;
use ottla_testkit::{ResourceUsage, wait_for};
use rustix::net::{RecvFlags, recv};
use serde_json::json;

use crate::client::{FETCH, OffsetBound, fetch_request, look_up_offset, read_response};

const TOPIC: &str = "bench";
/// The defaults of Kafka's clients: 16 KiB batches, five requests in flight, and 1 MiB per fetch.
const RECORD: [u8; 1024] = [b'x'; 1024];
const BATCH_RECORDS: u16 = 15;
const MAX_IN_FLIGHT: u64 = 5;
const FETCH_BYTES: i32 = 1 << 20;
const FETCH_BATCHES: i64 = 67;

const PARTITION_TIMEOUT: Duration = Duration::from_secs(60);

struct Connection {
    stream: TcpStream,
    partition: i32,
    end_offset: i64,
}

/// What one connection, or all of them, got responses for.
#[derive(Default)]
struct Totals {
    requests: u64,
    bytes: u64,
}

#[allow(clippy::cast_precision_loss, reason = "measurements")]
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [action @ ("produce" | "consume"), bootstrap, count, seconds, bytes_max] = arguments else {
        bail!(
            "usage: bench-driver saturate produce|consume BOOTSTRAP CONNECTIONS SECONDS BYTES_MAX"
        )
    };
    let (count, is_producer) = (count.parse::<u16>()?, *action == "produce");
    let share = bytes_max.parse::<u64>()?.checked_div(count.into()).context("no connections")?;
    let connections = (0..count).map(|partition| Connection::open(bootstrap, partition.into()));
    let connections = connections.collect::<Result<Vec<_>>>()?;
    let (start, mut totals) = (Instant::now(), Totals::default());
    let end = start + Duration::from_secs(seconds.parse()?);
    let spawn = |it: Connection| {
        thread::spawn(move || if is_producer { it.produce(end, share) } else { it.consume(end) })
    };
    let threads: Vec<_> = connections.into_iter().map(spawn).collect();
    for thread in threads {
        let own = thread.join().ok().context("a thread panicked")??;
        totals.requests += own.requests;
        totals.bytes += own.bytes;
    }
    let seconds = start.elapsed().as_secs_f64();
    let in_flight = u64::from(count) * if is_producer { MAX_IN_FLIGHT } else { 1 };
    let result = json!({
        "bytes": totals.bytes,
        "seconds": seconds,
        "cpu_seconds": ResourceUsage::of(std::process::id())?.cpu.as_secs_f64(),
        // Little's law.
        "latency_ms": 1e3 * seconds * in_flight as f64 / totals.requests as f64,
    });
    println!("{result}");
    Ok(())
}

impl Connection {
    /// Connects, and waits until the broker leads the partition.
    fn open(bootstrap: &str, partition: i32) -> Result<Self> {
        let (mut client, mut last_error) = (RawClient::connect(bootstrap)?, String::new());
        let end_offset = wait_for("the partition to have a leader", PARTITION_TIMEOUT, || {
            let found = look_up_offset(&mut client, (TOPIC, partition), OffsetBound::End);
            found.map_err(|error| last_error = format!("{error:#}")).ok()
        });
        let end_offset = end_offset.context(last_error)?;
        Ok(Self { stream: client.into_stream(), partition, end_offset })
    }

    /// Sends at least one window of requests, so that the partition is never left empty.
    fn produce(&self, end: Instant, bytes_max: u64) -> Result<Totals> {
        let request =
            build_produce_request((TOPIC, self.partition), -1, &RECORD, BATCH_RECORDS.into())?;
        let body = encode_to_bytes(&request, PRODUCE_VERSION)?;
        let frame = encode_frame(ApiKey::Produce, PRODUCE_VERSION, 0, &body)?;
        let (mut responses, mut sent, mut received) = (BufReader::new(&self.stream), 0, 0);
        loop {
            let has_more = Instant::now() < end && sent * (frame.len() as u64) < bytes_max;
            if sent < MAX_IN_FLIGHT || (has_more && sent < received + MAX_IN_FLIGHT) {
                (&self.stream).write_all(&frame)?;
                sent += 1;
            } else if received < sent {
                read_response(&mut responses)?;
                received += 1;
            } else {
                return Ok(Totals { requests: sent, bytes: sent * frame.len() as u64 });
            }
        }
    }

    fn consume(&self, end: Instant) -> Result<Totals> {
        let (mut totals, mut offset, mut scratch) = (Totals::default(), 0, vec![0; 2 << 20]);
        while Instant::now() < end {
            let request = fetch_request((TOPIC, self.partition), offset, FETCH_BYTES);
            let body = encode_to_bytes(&request, FETCH)?;
            (&self.stream).write_all(&encode_frame(ApiKey::Fetch, FETCH, 0, &body)?)?;
            let len = self.discard_response(&mut scratch)?;
            ensure!(RECORD.len() < len, "no records at {offset} in partition {}", self.partition);
            totals.requests += 1;
            totals.bytes += len as u64;
            offset += FETCH_BATCHES * i64::from(BATCH_RECORDS);
            if self.end_offset <= offset {
                offset = 0;
            }
        }
        Ok(totals)
    }

    /// Returns the response's length. `MSG_TRUNC` drops its bytes in the kernel: copying them would cost this client
    /// several times what the broker spends on `sendfile`.
    fn discard_response(&self, scratch: &mut [u8]) -> Result<usize> {
        let mut prefix = [0; 4];
        (&self.stream).read_exact(&mut prefix).context("a consumer's connection was lost")?;
        let len = u32::from_be_bytes(prefix) as usize;
        let mut rest = len;
        while 0 < rest {
            let buffer = scratch.get_mut(..rest).context("the response is too large")?;
            let (_, dropped) = recv(&self.stream, buffer, RecvFlags::TRUNC)?;
            ensure!(0 < dropped, "a consumer's connection was closed");
            rest -= dropped;
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarding_stops_at_the_end_of_each_response() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let responses = [0, 0, 0, 3, 7, 7, 7, 0, 0, 0, 1, 7, 0, 0, 0, 2, 7];
        listener.accept().unwrap().0.write_all(&responses).unwrap();
        let connection = Connection { stream, partition: 0, end_offset: 0 };
        let lengths = [(); 3].map(|()| connection.discard_response(&mut [0; 8]).ok());
        assert_eq!(lengths, [Some(3), Some(1), None]);
    }

    #[test]
    fn offsets_advance_by_the_batches_that_fit_in_a_fetch() {
        let batch = ottla_conformance::produce_requests::batch(&RECORD, BATCH_RECORDS.into());
        let len = i64::try_from(batch.unwrap().len()).unwrap();
        assert_eq!(i64::from(FETCH_BYTES) / len, FETCH_BATCHES);
    }
}
