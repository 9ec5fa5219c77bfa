//! The baseline of `cargo xtask bench compare`: a server that only stores batches and responds.
//!
//! `bench-driver baseline PORT DIR os|fsync [FOLLOWER...]` appends produced batches to one file, and serves fetches
//! with `sendfile`. Each connection has its own thread, which stores all buffered requests with one write. A follower
//! is another baseline server that receives the same requests. Nothing is validated, and nothing survives a restart.

mod handlers;
mod store;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Part, Reader, Writer};
use ottla_protocol::{ApiKey, RequestHeader, ResponseHeader};
use rustix::net::{SendFlags, send};

use handlers::RequestBatch;
use store::Store;

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [port, dir, durability, followers @ ..] = arguments else {
        bail!("usage: bench-driver baseline PORT DIR os|fsync [FOLLOWER...]")
    };
    let store = &Store::create(dir.as_ref(), *durability == "fsync")?;
    let listener = TcpListener::bind(("127.0.0.1", port.parse()?))?;
    std::thread::scope(|scope| {
        for client in listener.incoming().map_while(Result::ok) {
            scope.spawn(move || {
                serve(client, store, followers).map_err(|error| eprintln!("{error:#}"))
            });
        }
    });
    Ok(())
}

fn serve(mut client: TcpStream, store: &Store, followers: &[&str]) -> Result<()> {
    let mut followers = followers.iter().map(TcpStream::connect).collect::<Result<Vec<_>, _>>()?;
    followers.iter().chain([&client]).try_for_each(|stream| stream.set_nodelay(true))?;
    let port = client.local_addr()?.port();
    let (mut buffer, mut filled) = (vec![0; 256 << 10], 0);
    loop {
        // Read no further than the end of a large request, so that no leftover bytes must be copied to the front.
        let large_len = frame_len(buffer.split_at(filled).0).filter(|len| 64 << 10 < *len);
        buffer.resize(buffer.len().max(large_len.unwrap_or_default()), 0);
        match client.read(
            buffer.get_mut(filled..large_len.unwrap_or(256 << 10)).context("buffer too small")?,
        )? {
            0 => return Ok(()),
            read => filled += read,
        }
        let bytes = Bytes::from(buffer);
        let used = handle_requests(
            bytes.slice(..filled),
            RequestBatch::new(store, port),
            &mut client,
            &mut followers,
        )?;
        // No slice of `bytes` is left, so converting it back to a `Vec` does not copy.
        buffer = bytes.into();
        if 0 < used {
            buffer.copy_within(used..filled, 0);
            filled -= used;
        }
    }
}

fn frame_len(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|len| 4 + u32::from_be_bytes(*len) as usize)
}

/// Handles the complete requests in `received`; returns the number of bytes consumed.
fn handle_requests(
    received: Bytes,
    mut batch: RequestBatch<'_>,
    client: &mut TcpStream,
    followers: &mut [TcpStream],
) -> Result<usize> {
    let (mut rest, mut parts, mut response_bytes) = (received.clone(), Vec::new(), 0);
    while let Some(len) = frame_len(&rest).filter(|len| *len <= rest.len()) {
        let mut reader = Reader::new(rest.split_to(len).slice(4..));
        let mut peek = reader.clone();
        let (api, version) =
            (ApiKey::from_key(peek.i16("api")?).context("unknown API key")?, peek.i16("version")?);
        let correlation_id =
            RequestHeader::decode(&mut reader, api.request_header_version(version))?.correlation_id;
        let mut writer = Writer::default();
        ResponseHeader { correlation_id }
            .encode(api.response_header_version(version), &mut writer)?;
        batch.handle(api, version, &mut reader, &mut writer)?;
        response_bytes += 4 + ottla_codec::Sink::len(&writer);
        parts.push(writer.into_parts());
    }
    let used = received.slice(..received.len() - rest.len());
    let followers = if batch.must_replicate { followers } else { &mut [] };
    let written = batch.write()?;
    followers.iter_mut().try_for_each(|follower| follower.write_all(&used))?;
    batch.store.sync(written)?;
    followers
        .iter_mut()
        .try_for_each(|follower| follower.read_exact(&mut vec![0; response_bytes]))?;
    batch.store.make_visible_up_to(written);
    let mut out = Vec::new();
    for response in parts {
        out.extend(u32::try_from(response.iter().map(Part::len).sum::<usize>())?.to_be_bytes());
        for part in response {
            match part {
                Part::Bytes(bytes) => out.extend_from_slice(&bytes),
                Part::File(range) => {
                    ensure!(out.is_empty() || send(&*client, &out, SendFlags::MORE)? == out.len());
                    out.clear();
                    let mut sent = 0;
                    while sent < range.len {
                        sent += ottla_sys::sendfile(
                            &*client,
                            &range.file,
                            range.position + sent as u64,
                            range.len - sent,
                        )?;
                    }
                }
            }
        }
    }
    client.write_all(&out)?;
    Ok(used.len())
}
