//! The calls that wait for descriptors to become ready.

use std::time::Duration;

use super::time::read_timespec;
use super::{CallError, CallResult, SUCCESS, count, errno, unsupported};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::objects::{Epoll, Interest, ObjectId, ObjectKind};
use crate::supervisor::scheduler::WaitKey;
use crate::supervisor::tracee::Call;

const ALWAYS_REPORTED: i32 = libc::EPOLLERR | libc::EPOLLHUP;

/// A negative value is no timeout.
fn timeout_from_millis(millis: i32) -> Option<Duration> {
    u64::try_from(millis).ok().map(Duration::from_millis)
}

impl Kernel {
    /// Blocks the call, or fails it with EAGAIN.
    pub(super) fn wait_until_ready<T>(
        &mut self,
        call: &Call,
        id: ObjectId,
        timeout: Option<Duration>,
    ) -> CallResult<T> {
        if !self.objects.get(id).is_nonblocking {
            self.wait(call, vec![WaitKey::Object(id)], timeout)?;
        }
        errno(libc::EAGAIN)
    }

    pub(super) fn eventfd(&mut self, call: &Call) -> CallResult {
        if call.int(1) & libc::EFD_SEMAPHORE != 0 {
            return unsupported("EFD_SEMAPHORE");
        }
        self.create_descriptor(
            call,
            ObjectKind::EventCounter((call.args[0] as u32).into()),
            call.int(1),
        )
    }

    pub(super) fn epoll_create(&mut self, call: &Call) -> CallResult {
        self.create_descriptor(call, ObjectKind::Epoll(Epoll::default()), call.int(0))
    }

    fn epoll_of(&mut self, call: &Call) -> CallResult<(ObjectId, &mut Epoll)> {
        let found = self.target_of(call).and_then(|id| Some((id, self.objects.epoll(id)?)));
        found.ok_or(CallError::Errno(libc::EBADF))
    }

    pub(super) fn epoll_ctl(&mut self, call: &Call) -> CallResult {
        let Some(id) = self.object_of(call.pid, call.int(2)) else { return errno(libc::EPERM) };
        let (epoll_id, epoll) = self.epoll_of(call)?;

        match (call.int(1), epoll.interests.contains_key(&id)) {
            (libc::EPOLL_CTL_ADD, true) => unsupported("a second registration of one object"),
            (libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL, false) => errno(libc::ENOENT),
            (libc::EPOLL_CTL_DEL, true) => {
                epoll.interests.remove(&id);
                epoll.triggered.remove(&id);
                self.objects.get(id).watchers.remove(&epoll_id);
                SUCCESS
            }
            _ => {
                let events = call.tid.read_u32(call.args[3])? as i32 | ALWAYS_REPORTED;
                let token = call.tid.read_words(call.args[3] + 4, 1)?[0];
                if events & (libc::EPOLLET | libc::EPOLLONESHOT) != libc::EPOLLET {
                    return unsupported("a level-triggered or one-shot interest");
                }

                epoll.interests.insert(id, Interest { events, token });
                self.objects.get(id).watchers.insert(epoll_id);
                self.notify(id);
                SUCCESS
            }
        }
    }

    pub(super) fn epoll_wait(&mut self, call: &Call) -> CallResult {
        let (epoll_id, _) = self.epoll_of(call)?;
        let mut ready = Vec::new();

        while ready.len() < call.int(2) as usize {
            let (_, epoll) = self.epoll_of(call)?;
            let Some(id) = epoll.triggered.pop_first() else { break };
            let interest = epoll.interests[&id];

            let events = self.readiness(id) & interest.events;
            if events != 0 {
                ready.push([&events.to_ne_bytes()[..], &interest.token.to_ne_bytes()].concat());
            }
        }

        if ready.is_empty() {
            self.wait(call, vec![WaitKey::Object(epoll_id)], timeout_from_millis(call.int(3)))?;
            return count(0);
        }

        self.random.shuffle(&mut ready);
        call.tid.write(call.args[1], &ready.concat())?;
        count(ready.len())
    }

    pub(super) fn poll(&mut self, call: &Call) -> CallResult {
        self.poll_with_timeout(call, timeout_from_millis(call.int(2)))
    }

    pub(super) fn ppoll(&mut self, call: &Call) -> CallResult {
        if call.args[3] != 0 {
            return unsupported("a signal mask");
        }

        let timeout = match call.args[2] {
            0 => None,
            address => Some(read_timespec(call.tid, address)?),
        };
        self.poll_with_timeout(call, timeout)
    }

    fn poll_with_timeout(&mut self, call: &Call, timeout: Option<Duration>) -> CallResult {
        // From its lowest bits, a `pollfd` has a descriptor (32), the requested events (16) and the returned ones (16).
        let mut entries = call.tid.read_words(call.args[0], call.args[1] as usize)?;
        let mut keys = Vec::new();
        let mut ready = 0;

        for entry in &mut entries {
            let descriptor = *entry as i32;
            let requested = i32::from((*entry >> 32) as u16) | ALWAYS_REPORTED;

            let object = self.object_of(call.pid, descriptor);
            let events = match object {
                Some(id) => requested & self.readiness(id),
                None if descriptor < 0 => 0,
                None => requested & (libc::EPOLLIN | libc::EPOLLOUT),
            };

            keys.extend(object.map(WaitKey::Object));
            ready += usize::from(events != 0);
            *entry = (*entry & (u64::MAX >> 16)) | (events as u64) << 48;
        }

        if ready == 0 {
            self.wait(call, keys, timeout)?;
        }
        call.tid.write_words(call.args[0], &entries)?;
        count(ready)
    }
}
