//! What simulated descriptors refer to, and how changes of their readiness reach the waiting threads.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::disk::OpenFile;
use super::kernel::Kernel;
use super::network::Socket;
use super::scheduler::WaitKey;
use super::tracee::Tid;

/// Never reused, so that a late event cannot reach another object.
pub(super) type ObjectId = u64;

/// An open file description, which several descriptors may share.
pub(super) struct Object {
    pub(super) kind: ObjectKind,
    pub(super) is_nonblocking: bool,
    /// The epoll instances with which this object has been registered.
    pub(super) watchers: BTreeSet<ObjectId>,
    references: usize,
}

pub(super) enum ObjectKind {
    /// Also one end of a pipe.
    Socket(Box<Socket>),
    Epoll(Epoll),
    EventCounter(u64),
    File(Rc<OpenFile>),
    RandomDevice,
    ControlDevice,
}

/// An epoll instance. All interests are edge-triggered.
#[derive(Default)]
pub(super) struct Epoll {
    pub(super) interests: BTreeMap<ObjectId, Interest>,
    pub(super) triggered: BTreeSet<ObjectId>,
}

#[derive(Clone, Copy)]
pub(super) struct Interest {
    pub(super) events: i32,
    pub(super) token: u64,
}

#[derive(Default)]
pub(super) struct Objects {
    open: BTreeMap<ObjectId, Object>,
    last_id: ObjectId,
}

impl Objects {
    /// The caller owns the first reference.
    pub(super) fn add(&mut self, kind: ObjectKind) -> ObjectId {
        let object =
            Object { kind, is_nonblocking: false, watchers: BTreeSet::new(), references: 1 };

        self.last_id += 1;
        self.open.insert(self.last_id, object);
        self.last_id
    }

    pub(super) fn add_reference(&mut self, id: ObjectId) {
        self.get(id).references += 1;
    }

    pub(super) fn get(&mut self, id: ObjectId) -> &mut Object {
        self.open.get_mut(&id).expect("the object is open")
    }

    pub(super) fn ids(&self) -> Vec<ObjectId> {
        self.open.keys().copied().collect()
    }

    /// `None` if the object is closed or of another kind.
    pub(super) fn socket(&mut self, id: ObjectId) -> Option<&mut Socket> {
        match &mut self.open.get_mut(&id)?.kind {
            ObjectKind::Socket(socket) => Some(socket),
            _ => None,
        }
    }

    /// `None` if the object is closed or of another kind.
    pub(super) fn epoll(&mut self, id: ObjectId) -> Option<&mut Epoll> {
        match &mut self.open.get_mut(&id)?.kind {
            ObjectKind::Epoll(epoll) => Some(epoll),
            _ => None,
        }
    }
}

impl Kernel {
    pub(super) fn object_of(&self, pid: Tid, descriptor: i32) -> Option<ObjectId> {
        self.processes[&pid].descriptors.get(&descriptor).copied()
    }

    /// Moves the caller's reference into a descriptor.
    pub(super) fn install(&mut self, pid: Tid, descriptor: i32, id: ObjectId) {
        let replaced = self.process_mut(pid).descriptors.insert(descriptor, id);
        assert!(replaced.is_none(), "descriptor {descriptor} was closed unnoticed");
    }

    pub(super) fn close_descriptor(&mut self, pid: Tid, descriptor: i32) {
        if let Some(id) = self.process_mut(pid).descriptors.remove(&descriptor) {
            self.release(id);
        }
    }

    pub(super) fn release(&mut self, id: ObjectId) {
        let object = self.objects.get(id);
        object.references -= 1;
        if object.references > 0 {
            return;
        }

        for watcher in std::mem::take(&mut object.watchers) {
            if let Some(epoll) = self.objects.epoll(watcher) {
                epoll.interests.remove(&id);
                epoll.triggered.remove(&id);
            }
        }

        self.close_socket(id);
        self.objects.open.remove(&id);
    }

    /// The object's current events. `poll` and `epoll` use the same bits.
    pub(super) fn readiness(&mut self, id: ObjectId) -> i32 {
        match &self.objects.get(id).kind {
            ObjectKind::Socket(_) => self.socket_readiness(id),
            ObjectKind::Epoll(epoll) if epoll.triggered.is_empty() => 0,
            ObjectKind::Epoll(_) => libc::EPOLLIN,
            ObjectKind::EventCounter(0) => libc::EPOLLOUT,
            _ => libc::EPOLLIN | libc::EPOLLOUT,
        }
    }

    /// Reports that an object may have new events.
    pub(super) fn notify(&mut self, id: ObjectId) {
        self.scheduler.wake_all(WaitKey::Object(id));

        for watcher in self.objects.get(id).watchers.clone() {
            if let Some(epoll) = self.objects.epoll(watcher) {
                epoll.triggered.insert(id);
                self.scheduler.wake_all(WaitKey::Object(watcher));
            }
        }
    }
}
