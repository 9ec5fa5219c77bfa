//! Listeners, frames, back-pressure and outbound connections for Kafka's protocol.
//!
//! [`BoundListener`] owns a socket, [`Server`] accepts on several of them and runs one task for each connection. Frames
//! go to a [`Service`]; its answers are sent in the order of the requests. One [`MemoryBudget`] limits the memory of
//! all connections' requests: when it is used up, the server stops reading, and TCP slows the clients down.
//! [`Outbound`] is the other direction: one connection to a peer, with correlation ids and pipelining.
//!
//! [`Endpoint`] reads documents of other servers, from a file or over HTTP.
//!
//! Either direction is plain TCP or TLS; the settings of TLS are those of crate `ottla-tls`.
//!
//! What this crate is not: it parses only the length of a frame and the correlation id of a response, and knows nothing
//! of the requests.

#![doc = include_str!("../README.md")]

mod acceptors;
mod blocking;
mod budget;
mod buffer;
mod connection;
mod crl_cache;
mod frame;
mod handshake;
mod handshake_pool;
mod http;
mod linger;
mod listener;
mod outbound;
mod output;
mod quota;
mod server;
mod service;
mod stats;
mod stream;
mod transport;

pub use acceptors::ListenersHandle;
pub use blocking::run_blocking;
pub use budget::{MemoryBudget, MemoryPermit};
pub use crl_cache::CRL_FETCHER;
pub use frame::FrameError;
pub use handshake::TlsPeer;
pub use http::{Endpoint, FetchError, HttpAnswer, InvalidUrl};
pub use listener::{
    BindError, BoundListener, ListenerOptions, canonical, is_near_open_files_max, java_text,
};
pub use outbound::{CallError, ConnectError, Outbound, OutboundOptions};
pub use quota::{ConnectionLimits, ListenerLimits};
pub use server::{DrainReport, LimitsHandle, Server, ServerOptions};
pub use service::{Answer, AnswerFuture, ConnectionContext, Handled, Service};
pub use stats::{NetStats, StatsSnapshot};
pub use stream::TlsStream;
