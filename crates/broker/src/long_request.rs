//! Keeps a long request from delaying the requests of other connections.
//!
//! Only one of tokio's idle workers polls the sockets. If that worker finds a single ready task, it runs the task itself
//! and wakes no other worker. Until the task yields, no thread notices new requests, however many workers are idle.

/// A partition costs a request a few microseconds, about as much as this many bytes of records.
const BYTES_PER_PARTITION: usize = 16 << 10;
/// About a millisecond of work. A wakeup costs about a hundredth of that.
const LONG_REQUEST_BYTES: usize = 4 << 20;

/// Wakes an idle worker to poll the sockets, if handling this many partitions and bytes will take long.
pub(crate) fn prepare(partitions: usize, bytes: usize) {
    let cost = partitions.saturating_mul(BYTES_PER_PARTITION).saturating_add(bytes);
    if cost >= LONG_REQUEST_BYTES
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        // The first task goes to this worker's LIFO slot, which wakes no worker. The second one displaces it.
        drop([runtime.spawn(async {}), runtime.spawn(async {})]);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::net::TcpStream;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn other_sockets_are_polled_during_a_long_request() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let _context = runtime.enter();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || {
            let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (server, _) = listener.accept().unwrap();
            server.set_nonblocking(true).unwrap();
            (client, TcpStream::from_std(server).unwrap())
        };
        let ((mut long_client, long), (mut short_client, short)) = (connect(), connect());
        let (served, wait_until_served) = mpsc::channel();
        runtime.spawn(async move {
            short.readable().await.unwrap();
            served.send(()).unwrap();
        });
        let long_request = runtime.spawn(async move {
            long.readable().await.unwrap();
            super::prepare(2_000, 0);
            short_client.write_all(b"x").unwrap();
            wait_until_served.recv_timeout(TIMEOUT)
        });
        let metrics = runtime.metrics();
        // The count is odd while a worker is parked.
        let are_parked = || (0..2).all(|worker| metrics.worker_park_unpark_count(worker) % 2 == 1);
        ottla_testkit::wait_until("idle workers", TIMEOUT, are_parked).unwrap();
        long_client.write_all(b"x").unwrap();
        assert_eq!(runtime.block_on(long_request).unwrap(), Ok(()));
    }
}
