//! Requests that arrive together are passed to the service together, up to the maximum in flight.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::Part;
use ottla_net::{
    BoundListener, ConnectionContext, Handled, ListenerOptions, Server, ServerOptions, Service,
    ServiceResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Responds to each frame with `position/count`: its position among the frames passed in the same call, and their
/// number. The frame `x` closes the connection.
struct PositionService;

impl Service for PositionService {
    type Session = ();

    fn open(&self, _: &Arc<ConnectionContext>) {}

    fn call(&self, (): &mut (), _: &Arc<ConnectionContext>, frame: Bytes) -> Handled {
        respond(&frame, 1, 1)
    }

    fn gathers(&self, (): &()) -> bool {
        true
    }

    fn call_run(
        &self,
        (): &mut (),
        _: &Arc<ConnectionContext>,
        frames: Vec<Bytes>,
    ) -> Vec<Handled> {
        let count = frames.len();
        frames.iter().enumerate().map(|(at, frame)| respond(frame, at + 1, count)).collect()
    }
}

fn respond(frame: &Bytes, position: usize, count: usize) -> Handled {
    if frame.ends_with(b"x") {
        return ServiceResponse::Close("closed by the test script".into()).into();
    }
    let text = format!("{position}/{count}");
    ServiceResponse::Send(vec![Part::Bytes(frame.slice(..4)), Part::Bytes(text.into())].into())
        .into()
}

/// Checks the responses to frames that are sent in one write; "closed" means that the connection was closed.
async fn assert_responses(in_flight_max: usize, frames: &[&str], expected: &[&str]) {
    let mut options = ServerOptions::default();
    options.in_flight_max = in_flight_max;
    let listener = BoundListener::bind(ListenerOptions::new("TEST", "127.0.0.1", 0)).unwrap();
    let port = listener.address().port();
    let _server = Server::start(vec![listener], Arc::new(PositionService), options);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut bytes = Vec::new();
    for frame in frames {
        bytes.extend_from_slice(&u32::try_from(4 + frame.len()).unwrap().to_be_bytes());
        bytes.extend_from_slice(b"0001");
        bytes.extend_from_slice(frame.as_bytes());
    }
    stream.write_all(&bytes).await.unwrap();
    for expected in expected {
        let read = async {
            let size = stream.read_u32().await.ok()?;
            let mut frame = vec![0; usize::try_from(size).unwrap()];
            stream.read_exact(&mut frame).await.ok()?;
            Some(String::from_utf8(frame.split_off(4)).unwrap())
        };
        let actual = tokio::time::timeout(TIMEOUT, read).await.unwrap();
        assert_eq!(actual.as_deref().unwrap_or("closed"), *expected);
    }
}

#[tokio::test]
async fn frames_that_arrive_together_are_passed_in_one_call() {
    assert_responses(10, &["a", "b", "c"], &["1/3", "2/3", "3/3"]).await;
}

#[tokio::test]
async fn frames_per_call_are_capped_by_the_in_flight_limit() {
    assert_responses(2, &["a", "b", "c"], &["1/2", "2/2", "1/1"]).await;
}

#[tokio::test]
async fn frames_after_a_close_get_no_response() {
    assert_responses(10, &["a", "x", "c"], &["1/3", "closed"]).await;
}
