//! Sends a fetcher's requests to the leader, and abandons those whose response no longer matters.

use ottla_client::{ClientError, Connection, Request};
use ottla_log::Storage;
use ottla_node_context::send_downgraded;
use ottla_protocol::{FetchRequest, FetchResponse};

use super::{FetcherTask, read_ahead_tag};

impl<S: Storage> FetcherTask<S> {
    /// Abandons the request if a partition arrives from another fetcher. The leader does not know about that move, and
    /// would hold the request for `replica.fetch.wait.max.ms` while the partition's producers wait.
    ///
    /// Also abandons it once all partitions have left. A leader that has lost power never responds, and may lead again
    /// before `replica.socket.timeout.ms` has passed.
    pub(super) async fn fetch_unless_outdated(
        &mut self,
        request: &FetchRequest,
    ) -> Option<Result<FetchResponse, ClientError>> {
        let inbox = self.inbox.clone();
        let handed_over = async {
            loop {
                inbox.handed_over.notified().await;
                if !inbox.changes.lock().is_empty() {
                    break;
                }
            }
        };

        tokio::select! {
            response = self.send_fetch(request) => return Some(response),
            () = handed_over => {}
            () = inbox.emptied.notified() => {}
        }

        self.link.close();
        self.core.restart();
        None
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        let timeout = self.node.config.load().replication.socket_timeout;
        self.link.connect(&self.node, timeout).await
    }

    /// Sends a request other than Fetch, and likewise abandons it once all partitions have left.
    pub(super) async fn send<Q: Request>(
        &mut self,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        let inbox = self.inbox.clone();

        tokio::select! {
            response = async { self.connect().await?.send(request).await } => return response,
            () = inbox.emptied.notified() => {}
        }

        self.link.close();
        Err(ClientError::TimedOut {
            what: format!("waiting for former leader {}", self.leader),
            last: None,
        })
    }

    async fn send_fetch(&mut self, request: &FetchRequest) -> Result<FetchResponse, ClientError> {
        let connection = self.connect().await?;
        if let Some(address) = self.link.address() {
            let registry = &self.node.metrics;
            self.metrics.record_request(registry, (self.leader, self.number), address);
        }
        if self.read_ahead.is_empty() {
            return send_downgraded(&connection, request).await;
        }
        let timeout = self.node.config.load().replication.socket_timeout;
        self.read_ahead_fetches.add(1);
        let positions: Vec<_> = self.read_ahead.read_positions().collect();
        read_ahead_tag::send(&connection, &self.client_id, timeout, request, &positions).await
    }
}
