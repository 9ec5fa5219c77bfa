//! Listeners, frames, back-pressure and outbound connections for the Kafka protocol.
//!
//! [`BoundListener`] owns a socket; [`Server`] accepts on several listeners and runs one task per connection. Frames
//! are passed to a [`Service`], whose responses are sent in request order. One [`MemoryBudget`] limits the request
//! memory of all connections: when it is exhausted, the server stops reading, and TCP slows the clients down.
//! [`Outbound`] is the client side: one connection to a peer, with correlation ids and pipelining.
//!
//! [`Endpoint`] fetches documents from a file or over HTTP.
//!
//! Inbound and outbound connections use plain TCP or TLS; the TLS settings come from the `ottla-tls` crate. TLS
//! requires the default feature `tls`.
//!
//! This crate does not interpret requests: it parses only the size of a frame and the correlation id of a response.

#![doc = include_str!("../README.md")]
#![cfg_attr(
    not(feature = "tls"),
    allow(dead_code, unused_mut, reason = "some buffers and state serve only TLS")
)]

mod acceptors;
mod backlog;
mod blocking;
mod budget;
mod buffer;
mod coalescer;
mod connection;
#[cfg(feature = "tls")]
mod crl_cache;
mod deprecated;
mod detached_socket;
mod drain;
mod frame;
#[cfg(feature = "tls")]
mod handshake;
#[cfg(feature = "tls")]
mod handshake_pool;
mod http;
mod linger;
mod listener;
mod outbound;
mod output;
mod permits;
mod quota;
mod server;
mod service;
mod shards;
mod stats;
#[cfg(feature = "tls")]
mod stream;
mod thread_waker;
#[cfg(feature = "tls")]
mod tls_halves;
mod transport;
mod wake_relay;

pub use acceptors::ListenersHandle;
pub use blocking::{may_block, run_blocking};
pub use budget::{MemoryBudget, MemoryPermit};
#[cfg(feature = "tls")]
pub use crl_cache::CRL_FETCHER;
pub use deprecated::*;
pub use frame::FrameError;
#[cfg(feature = "tls")]
pub use handshake::TlsPeer;
pub use http::{Endpoint, FetchError, HttpConnection, HttpResponse, InvalidUrl, StreamingResponse};
pub use listener::{
    BindError, BoundListener, ListenerOptions, canonical, format_like_java, is_near_open_files_max,
    reserved_open_files,
};
pub use outbound::{CallError, ConnectError, Outbound, OutboundOptions};
pub use quota::{ConnectionLimits, ListenerLimits};
pub use server::{DrainReport, LimitsHandle, Server, ServerOptions};
pub use service::{ConnectionContext, Handled, ResponseFuture, Service, ServiceResponse};
pub use shards::WorkerShards;
pub use stats::{NetStats, StatsSnapshot};
#[cfg(feature = "tls")]
pub use stream::TlsStream;
