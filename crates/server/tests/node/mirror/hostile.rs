//! Sources that do not follow the protocol.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::wait_until;

use super::{Clusters, TIMEOUT, ensure_records, status};

/// What a source does with a connection.
type Behaviour = fn(&mut TcpStream) -> std::io::Result<()>;

const BEHAVIOURS: [(&str, Behaviour); 3] = [
    ("above the limit", |stream| {
        stream.write_all(&i32::MAX.to_be_bytes())?;
        (0..4096).try_for_each(|_| stream.write_all(&[0; 1 << 16]))
    }),
    ("correlation id", |stream| {
        stream.write_all(&[0, 0, 0, 8, 255, 255, 255, 255, 255, 255, 255, 255])
    }),
    ("timed out", |stream| stream.read_to_end(&mut Vec::new()).map(drop)),
];

/// Serves at most 1,000 connections, and returns the address.
fn start_source(behaviour: Behaviour) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();

    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(1000).flatten() {
            std::thread::spawn(move || {
                stream.read_exact(&mut [0; 4])?;
                behaviour(&mut stream)?;
                std::io::copy(&mut stream, &mut std::io::sink())
            });
        }
    });
    Ok(address)
}

#[test]
fn broken_source_is_reported_and_delays_neither_other_mirrors_nor_a_shutdown() -> Result<()> {
    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;
    let memory = clusters.target.usage()?.resident;

    for (index, (_, behaviour)) in BEHAVIOURS.into_iter().enumerate() {
        let prefix = format!("--set ottla.mirror.bad{index}");
        let source = start_source(behaviour)?;
        let define = format!("config alter broker {prefix}.source={source} {prefix}.topics=u");
        clusters.target.ottla(&define, "")?;
    }
    for (index, (error, _)) in BEHAVIOURS.into_iter().enumerate() {
        let problems = || status(clusters.target.bootstrap(), &format!("bad{index}"));
        let reported = wait_until(error, TIMEOUT, || {
            problems().is_ok_and(|it| it["problems"].to_string().contains(error))
        });
        ensure!(reported.is_ok(), "{error}: {:?}", problems());
    }

    clusters.source.ottla("produce t", "b\n")?;
    clusters.catch_up()?;
    ensure_records(&clusters.target, "t", "0:a 1:b")?;
    ensure!(clusters.target.usage()?.resident < memory + (100 << 20));
    clusters.target.stop_with_timeout(Duration::from_secs(9)).map(drop)
}
