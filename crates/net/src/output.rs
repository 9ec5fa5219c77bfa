//! The output of one connection: queued frames, written with as few system calls as possible.
//!
//! Bytes are sent with vectored writes. Before a file range they are sent with MSG_MORE, so that the header of a Fetch
//! response and its first records share a packet. File ranges are sent zero-copy where the platform supports it. With
//! TLS they are read into a buffer and encrypted together with the preceding bytes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd as _, BorrowedFd};
#[cfg(feature = "tls")]
use std::os::unix::fs::FileExt;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use ottla_codec::{FileRange, Part, Parts};
use ottla_sys::blocking::disk_call;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

#[cfg(feature = "tls")]
use crate::buffer::SCRATCH_LEN;
#[cfg(feature = "tls")]
use crate::tls_halves::TlsWriter;

#[derive(Debug, Default)]
pub(crate) struct OutputQueue {
    queue: VecDeque<OutputPart>,
    /// Bytes at the front of the queue that are encrypted but not yet sent.
    encrypted_len: usize,
}

#[derive(Debug)]
enum OutputPart {
    Size { prefix: [u8; 4], sent: usize },
    Bytes(Bytes),
    File(FileRange),
}

impl OutputQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues one frame: its size, then its parts. Fails if the frame is too long for its size field.
    pub(crate) fn push_frame(&mut self, parts: Parts) -> io::Result<()> {
        let len: usize = parts.iter().map(Part::len).sum();
        let size = i32::try_from(len)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "frame exceeds 2 GiB"))?;
        self.queue.push_back(OutputPart::Size { prefix: size.to_be_bytes(), sent: 0 });
        self.queue.extend(parts.into_iter().filter(|part| !part.is_empty()).map(
            |part| match part {
                Part::Bytes(bytes) => OutputPart::Bytes(bytes),
                Part::File(range) => OutputPart::File(range),
            },
        ));
        Ok(())
    }

    /// Writes until the queue is empty (`Ready`) or the socket's buffer is full (`Pending`). Adds the number of written
    /// bytes to `written`.
    pub(crate) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        stream: &TcpStream,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        while !self.queue.is_empty() {
            ready!(stream.poll_write_ready(cx))?;
            match stream.try_io(Interest::WRITABLE, || self.send(stream.as_fd())) {
                Ok(sent) => *written += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Like [`Self::poll_flush`], with TLS. Each chunk is encrypted only after the previous one is sent, so at most one
    /// encrypted chunk is buffered for a client that does not read.
    #[cfg(feature = "tls")]
    pub(crate) fn poll_flush_tls(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TlsWriter,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(writer.poll_send(cx))?;
            let sent = std::mem::take(&mut self.encrypted_len);
            *written += sent;
            self.advance(sent);
            if self.queue.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.encrypted_len = self.encrypt_next(writer)?;
        }
    }

    /// Encrypts up to [`SCRATCH_LEN`] bytes: the queued bytes before the first file range, and the start of that range.
    #[cfg(feature = "tls")]
    fn encrypt_next(&self, writer: &TlsWriter) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut used = 0;
        let mut remaining = SCRATCH_LEN;
        let mut first_file = None;

        for (slot, item) in slices.iter_mut().zip(&self.queue) {
            let bytes: &[u8] = match item {
                OutputPart::Size { prefix, sent } => prefix.get(*sent..).unwrap_or(&[]),
                OutputPart::Bytes(bytes) => bytes,
                OutputPart::File(file) => {
                    first_file = Some(file);
                    break;
                }
            };
            let bytes = bytes.get(..remaining).unwrap_or(bytes);
            *slot = IoSlice::new(bytes);
            remaining -= bytes.len();
            used += 1;
            if remaining == 0 {
                break;
            }
        }

        let Some(file) = first_file else {
            return writer.encrypt(slices.get(..used).unwrap_or(&[]));
        };

        writer.pool().with_scratch(|scratch| {
            let len = file.len.min(remaining);
            let scratch = scratch.get_mut(..len).unwrap_or_default();
            let read = disk_call(|| file.file.read_at(scratch, file.position))?;
            if read == 0 {
                return Err(truncated_file_error());
            }

            // Copy the array, because `slices` outlives `scratch` and so cannot refer to it.
            let mut with_file = slices;
            if let Some(slot) = with_file.get_mut(used) {
                *slot = IoSlice::new(scratch.get(..read).unwrap_or_default());
            }
            writer.encrypt(with_file.get(..=used).unwrap_or(&[]))
        })
    }

    /// Makes one system call, and removes what it has sent. The queue must not be empty.
    pub(crate) fn send(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let sent = self.write_once(socket)?;
        if sent == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }

        self.advance(sent);
        Ok(sent)
    }

    fn write_once(&self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        if let Some(OutputPart::File(range)) = self.queue.front() {
            return send_file(socket, range);
        }

        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut used = 0;
        let mut has_more = false;
        for (slot, item) in slices.iter_mut().zip(&self.queue) {
            *slot = match item {
                OutputPart::Size { prefix, sent } => {
                    IoSlice::new(prefix.get(*sent..).unwrap_or(&[]))
                }
                OutputPart::Bytes(bytes) => IoSlice::new(bytes),
                OutputPart::File(_) => {
                    has_more = true;
                    break;
                }
            };
            used += 1;
        }

        let slices = slices.get(..used).unwrap_or(&[]);
        SockRef::from(&socket).send_vectored_with_flags(slices, send_flags(has_more))
    }

    fn advance(&mut self, mut sent: usize) {
        while let Some(item) = self.queue.front_mut() {
            let remaining = match item {
                OutputPart::Size { prefix, sent } => prefix.len() - *sent,
                OutputPart::Bytes(bytes) => bytes.len(),
                OutputPart::File(range) => range.len,
            };
            if remaining <= sent {
                sent -= remaining;
                self.queue.pop_front();
                continue;
            }
            match item {
                OutputPart::Size { sent: done, .. } => *done += sent,
                OutputPart::Bytes(bytes) => bytes.advance(sent),
                OutputPart::File(range) => {
                    range.position += sent as u64;
                    range.len -= sent;
                }
            }
            return;
        }
        assert!(sent == 0, "more bytes written than were queued");
    }
}

/// Sends a file range without copying it through this process, where the platform supports it.
fn send_file(socket: BorrowedFd<'_>, range: &FileRange) -> io::Result<usize> {
    let len = range.len.min(SENDFILE_BYTES_MAX);

    // A hung disk can block this call: the pages may have been evicted, or a blocked write may hold the inode's lock.
    match disk_call(|| ottla_sys::sendfile(socket, &range.file, range.position, len))? {
        0 if range.len > 0 => Err(truncated_file_error()),
        sent => Ok(sent),
    }
}

/// The error for a file that is shorter than its range. The connection must be closed, because the frame's size is
/// already sent.
fn truncated_file_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "file ended before the end of the requested range")
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn send_flags(has_more: bool) -> i32 {
    const MSG_NOSIGNAL: i32 = 0x4000;
    const MSG_MORE: i32 = 0x8000;
    if has_more { MSG_NOSIGNAL | MSG_MORE } else { MSG_NOSIGNAL }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn send_flags(_more: bool) -> i32 {
    0
}

/// Maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// Maximum file bytes per system call, so that one response does not occupy its thread for long.
const SENDFILE_BYTES_MAX: usize = 1 << 20;
