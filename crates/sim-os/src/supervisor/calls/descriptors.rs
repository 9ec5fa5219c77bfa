//! The calls that apply to any kind of descriptor.

use std::mem::offset_of;

use anyhow::Result;
use syscalls::Sysno;

use super::{CallResult, Outcome, checked, count, errno, unsupported};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::objects::{ObjectId, ObjectKind};
use crate::supervisor::tracee::{Buffer, Call, total_len};

/// The buffers of a read or a write.
fn buffers_of(call: &Call) -> Result<Vec<Buffer>> {
    match call.kind {
        Sysno::readv | Sysno::writev | Sysno::preadv2 | Sysno::pwritev => {
            call.tid.read_iovecs(call.args[1], call.args[2])
        }
        Sysno::sendmsg => {
            let vector =
                call.tid.read_words(call.args[1] + offset_of!(libc::msghdr, msg_iov) as u64, 2)?;
            call.tid.read_iovecs(vector[0], vector[1])
        }
        _ => Ok(vec![(call.args[1], call.args[2] as usize)]),
    }
}

/// Gets a descriptor number from the real kernel, by opening an event counter that is never used.
pub(super) fn reserve_descriptor(call: &Call, flags: i32) -> CallResult<i32> {
    let flags = flags & (libc::O_CLOEXEC | libc::O_NONBLOCK);
    Ok(checked(call.execute_instead(Sysno::eventfd2, [0, flags as u64])?)? as i32)
}

impl Kernel {
    /// The object of the descriptor in the first argument, if it is simulated.
    pub(super) fn target_of(&self, call: &Call) -> Option<ObjectId> {
        self.object_of(call.pid, call.int(0))
    }

    pub(super) fn create_descriptor(
        &mut self,
        call: &Call,
        kind: ObjectKind,
        flags: i32,
    ) -> CallResult {
        let descriptor = reserve_descriptor(call, flags)?;
        let id = self.objects.add(kind);

        self.install_with_flags(call, descriptor, id, flags);
        count(descriptor as usize)
    }

    pub(super) fn install_with_flags(
        &mut self,
        call: &Call,
        descriptor: i32,
        id: ObjectId,
        flags: i32,
    ) {
        self.objects.get(id).is_nonblocking = flags & libc::O_NONBLOCK != 0;
        self.install(call.pid, descriptor, id);
    }

    pub(super) fn read(&mut self, call: &Call) -> CallResult {
        let Some(id) = self.target_of(call) else { return Ok(Outcome::Native) };

        match &mut self.objects.get(id).kind {
            ObjectKind::Socket(_) => self.receive(call, id, &buffers_of(call)?),
            ObjectKind::File(_) => self.read_file(call, &buffers_of(call)?),
            ObjectKind::RandomDevice => self.read_random(call, &buffers_of(call)?),
            ObjectKind::EventCounter(0) => self.wait_until_ready(call, id, None),
            ObjectKind::EventCounter(value) => {
                call.tid.write_words(call.args[1], &[std::mem::take(value)])?;
                count(size_of::<u64>())
            }
            ObjectKind::Epoll(_) | ObjectKind::ControlDevice => errno(libc::EINVAL),
        }
    }

    pub(super) fn read_random(&mut self, call: &Call, buffers: &[Buffer]) -> CallResult {
        let bytes = self.random_bytes(total_len(buffers));

        call.tid.scatter(buffers, &bytes)?;
        count(bytes.len())
    }

    pub(super) fn write(&mut self, call: &Call) -> CallResult {
        let buffers = buffers_of(call)?;
        let data = |limit| call.tid.gather(&buffers, limit);

        let Some(id) = self.target_of(call) else {
            self.trace.record_data(&data(usize::MAX)?);
            return Ok(Outcome::Native);
        };

        match &mut self.objects.get(id).kind {
            ObjectKind::Socket(_) => {
                let bytes = data(self.wait_for_send_capacity(call, id)?)?;
                let len = bytes.len();

                self.send_data(id, bytes);
                count(len)
            }
            ObjectKind::File(_) => count(self.write_file(call, data(usize::MAX)?)?),
            ObjectKind::EventCounter(value) => {
                *value += call.tid.read_words(call.args[1], 1)?[0];

                self.notify(id);
                count(size_of::<u64>())
            }
            ObjectKind::ControlDevice => {
                self.control(call, &data(usize::MAX)?)?;
                count(total_len(&buffers))
            }
            ObjectKind::Epoll(_) | ObjectKind::RandomDevice => errno(libc::EINVAL),
        }
    }

    pub(super) fn close(&mut self, call: &Call) -> CallResult {
        self.close_descriptor(call.pid, call.int(0));
        Ok(Outcome::Native)
    }

    pub(super) fn duplicate(&mut self, call: &Call) -> CallResult {
        let duplicate = checked(call.execute()?)? as i32;

        if duplicate != call.int(0) {
            self.close_descriptor(call.pid, duplicate);

            if let Some(id) = self.target_of(call) {
                self.objects.add_reference(id);
                self.install(call.pid, duplicate, id);
            }
        }
        count(duplicate as usize)
    }

    pub(super) fn fcntl(&mut self, call: &Call) -> CallResult {
        match call.int(1) {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => self.duplicate(call),
            libc::F_SETFL => self.set_nonblocking(call, call.int(2) & libc::O_NONBLOCK != 0),
            libc::F_SETLKW | libc::F_OFD_SETLKW => unsupported("a blocking file lock"),
            _ => Ok(Outcome::Native),
        }
    }

    pub(super) fn ioctl(&mut self, call: &Call) -> CallResult {
        match call.args[1] {
            libc::FIONBIO => self.set_nonblocking(call, call.tid.read_u32(call.args[2])? != 0),
            libc::TCGETS | libc::TCGETS2 | libc::TIOCGWINSZ | libc::FICLONE => errno(libc::ENOTTY),
            _ => unsupported("this ioctl"),
        }
    }

    fn set_nonblocking(&mut self, call: &Call, is_nonblocking: bool) -> CallResult {
        if let Some(id) = self.target_of(call) {
            self.objects.get(id).is_nonblocking = is_nonblocking;
        }
        Ok(Outcome::Native)
    }
}
