//! A TCP proxy that adds latency without limiting throughput.
//!
//! `bench-driver delay PORT TARGET MICROSECONDS` forwards connections to TARGET, and delivers the bytes of each
//! direction that long after they arrived. It keeps reading meanwhile. It uses threads, because tokio's timers round up
//! to whole milliseconds.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::client::sleep_until_due;

/// Up to 64 MiB are in flight in each direction of a connection.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 256;

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [port, target, micros] = arguments else {
        bail!("usage: bench-driver delay PORT TARGET MICROSECONDS")
    };
    let delay = Duration::from_micros(micros.parse()?);
    let listener = TcpListener::bind(("127.0.0.1", port.parse()?))?;
    for inbound in listener.incoming() {
        let (inbound, target) = (inbound?, (*target).to_owned());
        thread::spawn(move || {
            forward(&inbound, &target, delay).map_err(|error| eprintln!("{target}: {error}"))
        });
    }
    Ok(())
}

fn forward(inbound: &TcpStream, target: &str, delay: Duration) -> io::Result<()> {
    let outbound = &TcpStream::connect(target)?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let copy = |from: &TcpStream, to: &TcpStream| {
        if let Err(error) = copy_delayed(from, to, delay) {
            eprintln!("{target}: {error}");
        }
        // Also ends the opposite direction. It fails only if the connection is closed already.
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(inbound, outbound));
        copy(outbound, inbound);
    });
    Ok(())
}

/// Copies until the end of `from`.
fn copy_delayed(mut from: impl Read, mut to: impl Write + Send, delay: Duration) -> io::Result<()> {
    let (queue, queued) = mpsc::sync_channel::<(Instant, Vec<u8>, usize)>(CHUNKS_MAX);
    let (recycle, recycled) = mpsc::channel();
    thread::scope(move |scope| {
        let writer = scope.spawn(move || {
            queued.into_iter().try_for_each(|(arrived_at, chunk, len)| {
                sleep_until_due(arrived_at, delay);
                to.write_all(chunk.split_at(len).0)?;
                // The reader may have finished.
                let _ = recycle.send(chunk);
                Ok(())
            })
        });
        loop {
            let mut chunk = recycled.try_recv().unwrap_or_else(|_| vec![0; CHUNK_BYTES]);
            let len = from.read(&mut chunk)?;
            if len == 0 || queue.send((Instant::now(), chunk, len)).is_err() {
                break;
            }
        }
        drop(queue);
        writer.join().map_err(|_| io::Error::other("the writer panicked"))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_late_and_unchanged() {
        let sent: Vec<u8> = (0..=250).cycle().take(3 * CHUNK_BYTES + 7).collect();
        let (mut received, delay, start) = (Vec::new(), Duration::from_millis(30), Instant::now());
        copy_delayed(&sent[..], &mut received, delay).unwrap();
        assert!(delay <= start.elapsed());
        assert!(received == sent);
    }

    #[test]
    fn reading_continues_while_nothing_is_delivered() {
        let ((from, mut input), (mut output, to)) = (io::pipe().unwrap(), io::pipe().unwrap());
        let line = thread::spawn(|| copy_delayed(from, to, Duration::ZERO));
        // Several times the capacity of both pipes.
        let sent = vec![7; 512 << 10];
        input.write_all(&sent).unwrap();
        drop(input);
        assert_eq!(io::copy(&mut output, &mut io::sink()).unwrap(), sent.len() as u64);
        line.join().unwrap().unwrap();
    }
}
