//! The interface between a driver and a coordinator's state machine.

use ottla_record::{Batch, BatchError};
use ottla_types::{AppendFailure, AppendId, MonoTime, Now, Offset, Token};

use crate::batch::{Record, Writer};

/// The lifecycle phase of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The partition is being loaded; requests are rejected.
    Loading,
    /// The coordinator is serving requests.
    Active,
    /// Another broker is now the coordinator, or the partition failed to load.
    Closed,
}

/// The coordinator state machine for one partition of an internal topic.
///
/// After each mutating call, call [`Machine::poll`] until it returns `None`.
pub trait Machine: Sized + Send + 'static {
    /// A request.
    type Request: Send + 'static;
    /// The response to a request.
    type Response: Send + 'static;
    /// An action other than a response or an append.
    type Effect;

    /// The current phase. A new state machine is loading.
    fn phase(&self) -> Phase;

    /// Replays a batch from the log.
    ///
    /// # Errors
    /// Fails if the batch cannot be decoded.
    fn replay_batch(&mut self, batch: &Batch) -> Result<(), BatchError>;

    /// Activates the state machine once the log is replayed and committed up to `end`. `before` is the placeholder
    /// state machine that rejected requests during the load. Events from
    /// [`Driver::deliver_event`](crate::Driver::deliver_event) went to `before` during that time.
    fn begin(&mut self, before: Self, now: Now, end: Offset);

    /// Handles a request; [`Machine::poll`] returns the response, immediately or later.
    fn handle(&mut self, now: Now, request: Self::Request, token: Token);

    /// Called when the deadline from [`Machine::poll_timeout`] is reached.
    fn handle_timeout(&mut self, now: Now);

    /// When [`Machine::handle_timeout`] must be called next.
    fn poll_timeout(&self) -> Option<MonoTime>;

    /// The next step to execute, if any.
    fn poll(&mut self) -> Option<Step<Self>>;

    /// Called when an append has been written to the log; `end` is the offset after it.
    fn appended(&mut self, now: Now, id: AppendId, end: Offset);

    /// Called when an append has failed.
    fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure);

    /// Called when everything below `high_watermark` is committed.
    fn high_watermark(&mut self, now: Now, high_watermark: Offset);

    /// Rejects all pending and future requests and stops appending.
    fn close(&mut self, now: Now);
}

/// The next action to perform on behalf of a state machine.
#[derive(Debug)]
pub enum Step<M: Machine> {
    /// Respond to a request. Every token gets exactly one response.
    Reply {
        /// Identifies the request.
        token: Token,
        /// The response.
        response: M::Response,
    },
    /// Append one batch, then call [`Machine::appended`] or [`Machine::append_failed`] before any other method.
    Append {
        /// Identifies the append.
        id: AppendId,
        /// The writer of the batch.
        writer: Writer,
        /// Empty only if the batch is a transaction marker.
        records: Vec<Record>,
    },
    /// Any other side effect.
    Effect(M::Effect),
}
