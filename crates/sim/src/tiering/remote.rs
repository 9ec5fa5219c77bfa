//! The object store and the metadata topic. A request takes effect when the simulation chooses, if at all, whether or
//! not its sender is still waiting.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use ottla_testkit::Random;
use ottla_tier::{
    Catalog, Event, Layout, MetadataLog, ObjectStore, SegmentState, StoreError, TopicIdPartition,
    Upload,
};
use ottla_types::{MonoTime, NodeId, Now, Uuid, WallTime};

/// No request takes effect later than this.
pub(super) const REQUEST_LIFETIME: Duration = Duration::from_secs(8);

#[derive(Debug)]
enum Operation {
    Get(String, Option<Range<u64>>),
    Put(String, Bytes),
    Delete(Vec<String>),
    Append(Vec<Bytes>),
}

/// A download's bytes, and the length of the metadata log.
type Response = Result<(Bytes, usize), StoreError>;

struct Request {
    operation: Operation,
    sent: MonoTime,
    /// Taken once the sender has been told that the request failed.
    response: Option<Rc<Cell<Option<Response>>>>,
}

#[derive(Default)]
pub(super) struct RemoteState {
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) records: Vec<Bytes>,
    /// The result of all records.
    pub(super) catalog: Catalog,
    /// The keys of all segments whose copy has started, and of all objects that were ever written.
    announced: BTreeSet<String>,
    written: BTreeSet<String>,
    requests: Vec<Request>,
    now: (MonoTime, WallTime),
    down_until: MonoTime,
}

#[derive(Default)]
pub(super) struct Remote(pub(super) RefCell<RemoteState>);

impl Remote {
    pub(super) fn set_time(&self, now: Now) {
        self.0.borrow_mut().now = (now.mono, now.wall);
    }

    pub(super) fn start_outage(&self, duration: Duration) {
        let state = &mut *self.0.borrow_mut();
        state.down_until = state.now.0.after(duration);
    }

    async fn send(&self, operation: Operation) -> Response {
        let (response, sent) = (Rc::new(Cell::new(None)), self.0.borrow().now.0);
        self.0.borrow_mut().requests.push(Request {
            operation,
            sent,
            response: Some(response.clone()),
        });
        poll_fn(|_| response.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Advances one random request.
    pub(super) fn serve(&self, random: &mut Random, has_faults: bool) -> Result<()> {
        let state = &mut *self.0.borrow_mut();
        if state.requests.is_empty() {
            return Ok(());
        }
        let mut request = state.requests.swap_remove(random.index(state.requests.len()));
        let is_down = has_faults
            && state.now.0 < state.down_until
            && !matches!(request.operation, Operation::Append(_));
        let is_late = request.response.is_none() && !random.once_in(60);
        let fault = if has_faults { random.below(60) } else { u64::MAX };
        let mut response = Err(StoreError::Failed("injected fault".to_owned()));
        if REQUEST_LIFETIME < state.now.0.since(request.sent) || is_down || fault == 0 {
            // The request is dropped.
        } else if fault == 1 || is_late {
            // The sender times out, but the request is still under way.
            request.response.take().inspect(|slot| slot.set(Some(response)));
            state.requests.push(request);
            return Ok(());
        } else {
            let result = state.execute(request.operation, (fault < 6).then_some(random))?;
            // Otherwise the response is lost.
            if fault != 2 {
                response = result;
            }
        }
        request.response.inspect(|slot| slot.set(Some(response)));
        Ok(())
    }
}

impl RemoteState {
    /// With `corruption`, a download gets a flipped bit.
    fn execute(
        &mut self,
        operation: Operation,
        corruption: Option<&mut Random>,
    ) -> Result<Response> {
        let mut bytes = Vec::new();
        match operation {
            Operation::Get(key, range) => {
                let Some(object) = self.objects.get(&key) else {
                    return Ok(Err(StoreError::NotFound(key)));
                };
                let range = range.unwrap_or(0..object.len() as u64);
                bytes = object[usize::try_from(range.start)?..usize::try_from(range.end)?].to_vec();
                if let Some(random) = corruption {
                    let at = random.index(bytes.len());
                    bytes[at] ^= 1 << random.below(8);
                }
            }
            Operation::Put(key, object) => {
                ensure!(
                    self.announced.contains(&key),
                    "invariant 4: {key} was written before its copy had started"
                );
                ensure!(self.written.insert(key.clone()), "invariant 3: {key} was overwritten");
                self.objects.insert(key, object);
            }
            Operation::Delete(keys) => keys.iter().for_each(|key| drop(self.objects.remove(key))),
            Operation::Append(records) => {
                records.into_iter().try_for_each(|record| self.append(record))?
            }
        }
        Ok(Ok((bytes.into(), self.records.len())))
    }

    fn append(&mut self, record: Bytes) -> Result<()> {
        let (partition, event) =
            Event::decode(record.clone())?.expect("a broker writes only segment events");
        match &event {
            Event::CopyStarted(segment) => {
                self.announced.extend(Layout::default().keys(&partition, segment).all())
            }
            Event::Update { id, state: SegmentState::CopyFinished, .. } => {
                let count = self.written.iter().filter(|key| key.contains(&id.to_string())).count();
                ensure!(
                    count == 3,
                    "invariant 4: the copy {id} has finished after only {count} objects"
                );
            }
            _ => {}
        }
        self.catalog.apply(&partition, event);
        self.records.push(record);
        Ok(())
    }
}

/// A broker's connection to both systems, and its catalog.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) remote: Rc<Remote>,
    node: NodeId,
    /// The catalog, and the number of records that it has applied.
    pub(super) consumed: Rc<RefCell<(Catalog, usize)>>,
}

impl Client {
    pub(super) fn new(remote: &Rc<Remote>, node: NodeId) -> Self {
        Self { remote: remote.clone(), node, consumed: Rc::default() }
    }

    pub(super) fn consume_to(&self, end: usize) {
        let (catalog, applied) = &mut *self.consumed.borrow_mut();
        for record in self.remote.0.borrow().records.iter().take(end).skip(*applied) {
            let (partition, event) =
                Event::decode(record.clone()).ok().flatten().expect("it was decoded before");
            catalog.apply(&partition, event);
            *applied += 1;
        }
    }
}

pub(super) struct SimUpload(Rc<Remote>, String, Vec<u8>);

impl ObjectStore for Client {
    type Upload = SimUpload;

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        Ok(self.remote.send(Operation::Get(key.to_owned(), range)).await?.0)
    }

    fn start_upload(&self, key: &str) -> SimUpload {
        SimUpload(self.remote.clone(), key.to_owned(), Vec::new())
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), StoreError> {
        self.remote.send(Operation::Delete(keys)).await.map(drop)
    }
}

impl Upload for SimUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        self.2.extend_from_slice(&bytes);
        Ok(())
    }

    async fn finish(self) -> Result<(), StoreError> {
        self.0.send(Operation::Put(self.1, self.2.into())).await.map(drop)
    }
}

impl MetadataLog for Client {
    async fn commit(
        &self,
        partition: &TopicIdPartition,
        events: &[Event],
    ) -> Result<(), StoreError> {
        let (node, now) = self.author();
        let records = events.iter().map(|event| event.encode(partition, node, now)).collect();
        let (_, end) = self.remote.send(Operation::Append(records)).await?;
        self.consume_to(end);
        Ok(())
    }

    fn state(&self, partition: &TopicIdPartition, id: Uuid) -> Option<SegmentState> {
        self.consumed.borrow().0.segments(partition.id()).get(id).map(|segment| segment.state)
    }

    fn author(&self) -> (NodeId, WallTime) {
        (self.node, self.remote.0.borrow().now.1)
    }
}
