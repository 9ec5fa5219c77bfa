//! Socket calls that the standard library lacks.

#![allow(unsafe_code, reason = "these calls have no safe wrappers; each has a SAFETY comment")]

use std::io;
use std::os::fd::BorrowedFd;

use bytes::BufMut;
use rustix::net::{RecvFlags, recv};

/// Reads from a socket into the free part of `buffer`, without initializing it first. Returns the number of bytes.
///
/// # Errors
/// The read failed, or would block.
pub fn receive(socket: BorrowedFd<'_>, buffer: &mut impl BufMut) -> io::Result<usize> {
    // SAFETY: `recv` neither reads the slice nor writes uninitialized bytes to it.
    let free = unsafe { buffer.chunk_mut().as_uninit_slice_mut() };
    let ((received, _), _) = recv(socket, free, RecvFlags::empty())?;
    let len = received.len();

    // SAFETY: `recv` has initialized that many bytes at the start of the chunk.
    unsafe { buffer.advance_mut(len) };
    Ok(len)
}

/// Makes a TCP socket report readiness only once it has `bytes` to read, or is closed; 1 is the default. A nonblocking
/// read still returns fewer bytes.
///
/// Does nothing on other systems than Linux 4.18 or later, where lowering the value would not report the bytes that have
/// already arrived.
///
/// # Errors
/// The system rejected the option.
pub fn set_receive_low_watermark(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd as _;

        if crate::kernel::version() < (4, 18) {
            return Ok(());
        }

        let value = libc::c_int::try_from(bytes).map_err(io::Error::other)?;
        let len = libc::socklen_t::try_from(size_of_val(&value)).map_err(io::Error::other)?;

        // SAFETY: the kernel reads `len` bytes from `value`, which outlives the call, and the descriptor is borrowed.
        let result = unsafe {
            let value = (&raw const value).cast();
            libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, len)
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (socket, bytes);
        Ok(())
    }
}
