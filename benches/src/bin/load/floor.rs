//! The floor of `cargo xtask bench floor`: the least that a program must do to serve the same client as a broker.
//!
//! `load floor PORT FOLDER os|fsync [FOLLOWER...]` reads requests, appends their batches to one file, and answers. It
//! sends them back with `sendfile`. A thread serves each connection, and does all that has arrived with one write. A
//! follower is another floor that gets the same requests. Nothing is checked, and nothing can be found after a restart.

mod answers;
mod store;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Part, Reader, Writer};
use ottla_protocol::{ApiKey, RequestHeader, ResponseHeader};
use rustix::net::{SendFlags, send};

use answers::Turn;
use store::Store;

pub(crate) fn run(words: &[&str]) -> Result<()> {
    let [port, folder, durability, followers @ ..] = words else {
        bail!("load floor PORT FOLDER os|fsync [FOLLOWER...]")
    };
    let store = &Store::create(folder.as_ref(), *durability == "fsync")?;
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
        // A large request is read up to its end only, so that the next one need not be moved.
        let wanted = frame_len(buffer.split_at(filled).0).filter(|len| 64 << 10 < *len);
        buffer.resize(buffer.len().max(wanted.unwrap_or_default()), 0);
        match client
            .read(buffer.get_mut(filled..wanted.unwrap_or(256 << 10)).context("no room")?)?
        {
            0 => return Ok(()),
            read => filled += read,
        }
        let whole = Bytes::from(buffer);
        let used =
            take_turn(whole.slice(..filled), Turn::new(store, port), &mut client, &mut followers)?;
        // No part of it is in use any more, so this copies nothing.
        buffer = whole.into();
        if 0 < used {
            buffer.copy_within(used..filled, 0);
            filled -= used;
        }
    }
}

fn frame_len(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|len| 4 + u32::from_be_bytes(*len) as usize)
}

/// Answers the whole requests among these bytes; returns their length.
fn take_turn(
    arrived: Bytes,
    mut turn: Turn<'_>,
    client: &mut TcpStream,
    followers: &mut [TcpStream],
) -> Result<usize> {
    let (mut rest, mut parts, mut answered) = (arrived.clone(), Vec::new(), 0);
    while let Some(len) = frame_len(&rest).filter(|len| *len <= rest.len()) {
        let mut reader = Reader::new(rest.split_to(len).slice(4..));
        let mut ahead = reader.clone();
        let (api, version) =
            (ApiKey::from_key(ahead.i16("api")?).context("no API")?, ahead.i16("version")?);
        let correlation_id =
            RequestHeader::decode(&mut reader, api.request_header_version(version))?.correlation_id;
        let mut writer = Writer::default();
        ResponseHeader { correlation_id }
            .encode(api.response_header_version(version), &mut writer)?;
        turn.answer(api, version, &mut reader, &mut writer)?;
        answered += 4 + ottla_codec::Sink::len(&writer);
        parts.push(writer.into_parts());
    }
    let used = arrived.slice(..arrived.len() - rest.len());
    let followers = if turn.changes { followers } else { &mut [] };
    let written = turn.write()?;
    followers.iter_mut().try_for_each(|follower| follower.write_all(&used))?;
    turn.store.sync(written)?;
    followers.iter_mut().try_for_each(|follower| follower.read_exact(&mut vec![0; answered]))?;
    turn.store.publish(written);
    let mut out = Vec::new();
    for answer in parts {
        out.extend(u32::try_from(answer.iter().map(Part::len).sum::<usize>())?.to_be_bytes());
        for part in answer {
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
