//! Sessions: a user's connections to the cluster, and the limits on their number and lifetime.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_admin::{Exit, Failure};
use ottla_client::{Admin, Client, ClientOptions, HostPort};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::api::{Job, LagHistories};
use crate::registry::SessionRegistry;
use crate::routes::Console;

const SESSIONS_MAX: usize = 32;
const SESSIONS_PER_USER_MAX: usize = 8;
const REQUESTS_PER_SESSION_MAX: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Connections are replaced at this age. That frees cached metadata.
const CLIENT_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Brokers keep the connections of a deleted user, so the credentials are checked again after this time.
const REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(15);
const IDLE_CLIENTS_MAX: usize = 6;
/// After a call this slow, the session's connections may lead to a stalled broker.
const SLOW_CALL: Duration = Duration::from_secs(2);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

/// The client id, for quotas and logs.
const CLIENT_ID: &str = "ottla-console";
/// Timeouts are short because a person is waiting, and views retry by themselves.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Leaves time to try another broker after a request times out.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The SHA-256 of a session's cookie, so that lookups take no time that depends on the cookie. `None` is the session
/// that all users share if there is no sign-in.
pub(crate) type SessionKey = Option<[u8; 32]>;

pub(crate) struct Session {
    /// The name that the user signed in with.
    pub(crate) user: Option<String>,
    pub(crate) options: ClientOptions,
    pub(crate) requests: Semaphore,
    pub(crate) lag_histories: Mutex<LagHistories>,
    pub(crate) job: Mutex<Option<Job>>,
    pub(crate) registry: SessionRegistry,
    authenticated_at: tokio::sync::Mutex<Option<Instant>>,
    clients: Mutex<Option<Clients>>,
    /// The brokers last seen, so that new clients work while the bootstrap broker is down.
    brokers: Mutex<Vec<HostPort>>,
}

struct Clients {
    /// The admin clients that no [`Caller`] is using.
    idle: Vec<Admin>,
    /// Records are read on separate connections, because a quota mutes the connection that exceeded it.
    reader: Client,
    created_at: Instant,
}

impl Session {
    pub(crate) fn new(user: Option<String>, mut options: ClientOptions) -> Self {
        if options.connection.client_id == "ottla" {
            CLIENT_ID.clone_into(&mut options.connection.client_id);
        }
        options.api_timeout = CALL_TIMEOUT;
        options.start_patience = Duration::ZERO;
        options.connection.request_timeout = REQUEST_TIMEOUT;
        options.connection.outbound.connect_timeout = CONNECT_TIMEOUT;
        let (lag_histories, job, registry, clients, brokers) = Default::default();
        let requests = Semaphore::new(REQUESTS_PER_SESSION_MAX);
        let authenticated_at = Some(Instant::now()).into();
        Self {
            user,
            options,
            requests,
            lag_histories,
            job,
            registry,
            authenticated_at,
            clients,
            brokers,
        }
    }

    /// Whether the brokers now reject the user's credentials. While no broker responds, the session continues.
    pub(crate) async fn is_revoked(&self) -> bool {
        let mut authenticated_at = self.authenticated_at.lock().await;
        let Some(last) = *authenticated_at else { return true };
        if self.user.is_none() || last.elapsed() < REAUTHENTICATION_INTERVAL {
            return false;
        }

        let connected = tokio::time::timeout(CONNECT_TIMEOUT, async {
            self.new_client().connect_to_any_broker().await.map_err(Failure::from)
        });
        let is_revoked = matches!(connected.await, Ok(Err(Failure { exit: Exit::Denied, .. })));

        *authenticated_at = (!is_revoked).then(Instant::now);
        is_revoked
    }

    pub(crate) fn caller(&self) -> Caller<'_> {
        let idle = self.with_clients(|clients| clients.idle.pop());
        let admin = idle.unwrap_or_else(|| Admin::new(self.new_client()));
        Caller { session: self, admin, started_at: Instant::now(), browser: None }
    }

    pub(crate) fn reader(&self) -> Client {
        self.with_clients(|clients| clients.reader.clone())
    }

    fn new_client(&self) -> Client {
        let mut options = self.options.clone();
        let brokers = self.brokers.lock();
        options
            .bootstrap
            .extend(brokers.iter().filter(|it| !self.options.bootstrap.contains(it)).cloned());
        Client::new(options)
    }

    fn with_clients<T>(&self, read: impl FnOnce(&mut Clients) -> T) -> T {
        let new =
            || Clients { idle: Vec::new(), reader: self.new_client(), created_at: Instant::now() };
        read(self.clients.lock().get_or_insert_with(new))
    }
}

/// A session during one API call, with connections of its own. A broker answers a connection's requests in order, so
/// on a shared connection one request that waits for the controller would delay every view.
pub(crate) struct Caller<'a> {
    session: &'a Session,
    admin: Admin,
    started_at: Instant,
    /// The address that the call came from, for the log.
    pub(crate) browser: Option<SocketAddr>,
}

impl Caller<'_> {
    pub(crate) fn admin(&self) -> Admin {
        self.admin.clone()
    }
}

impl std::ops::Deref for Caller<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        self.session
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let brokers = self.admin.client().broker_addresses();
        // A client that has only looked up a coordinator knows just that broker.
        if brokers.len() > 1 {
            *self.session.brokers.lock() = brokers;
        }
        let mut clients = self.session.clients.lock();
        // If the session's connections were replaced during the call, these are too old to keep.
        let Some(clients) = clients.as_mut().filter(|it| it.created_at <= self.started_at) else {
            return;
        };
        if self.started_at.elapsed() >= SLOW_CALL {
            clients.idle.clear();
        } else if clients.idle.len() < IDLE_CLIENTS_MAX {
            self.admin.client().forget_topics();
            clients.idle.push(self.admin.clone());
        }
    }
}

struct Entry {
    session: Arc<Session>,
    created_at: Instant,
    used_at: Instant,
}

impl Entry {
    fn is_live(&self, now: Instant) -> bool {
        let has_running_job = self.session.job.lock().as_ref().is_some_and(Job::is_running);
        now - self.created_at < LIFETIME && (now - self.used_at < IDLE_TIMEOUT || has_running_job)
    }
}

#[derive(Default)]
pub(crate) struct Sessions(HashMap<SessionKey, Entry>);

impl Sessions {
    pub(crate) fn get(&mut self, key: &SessionKey, now: Instant) -> Option<Arc<Session>> {
        let entry = self.0.get_mut(key).filter(|entry| entry.is_live(now))?;
        entry.used_at = now;
        Some(entry.session.clone())
    }

    /// At a limit, the least recently used session ends: the same user's, if that user has too many.
    pub(crate) fn insert(&mut self, key: SessionKey, session: Arc<Session>, now: Instant) {
        let is_own = |entry: &Entry| entry.session.user == session.user;
        let has_too_many = self.0.values().filter(|it| is_own(it)).count() >= SESSIONS_PER_USER_MAX;
        if has_too_many || self.0.len() >= SESSIONS_MAX {
            let candidates = self.0.iter().filter(|(_, entry)| !has_too_many || is_own(entry));
            if let Some(oldest) =
                candidates.min_by_key(|(_, entry)| entry.used_at).map(|(key, _)| *key)
            {
                self.0.remove(&oldest);
            }
        }
        self.0.insert(key, Entry { session, created_at: now, used_at: now });
        assert!(self.0.len() <= SESSIONS_MAX, "too many sessions");
    }

    pub(crate) fn remove(&mut self, key: &SessionKey) {
        self.0.remove(key);
    }

    /// Drops expired sessions and old connections; returns whether there were any.
    fn expire(&mut self, now: Instant) -> bool {
        let before = self.0.len();
        self.0.retain(|_, entry| entry.is_live(now));
        let is_old = |clients: &mut Clients| now - clients.created_at >= CLIENT_LIFETIME;
        let closed = self.0.values().filter_map(|it| it.session.clients.lock().take_if(is_old));
        closed.count() > 0 || self.0.len() < before
    }
}

/// Expires sessions, and samples the lag of the groups that their users have viewed.
pub(crate) async fn run_housekeeping(console: Weak<Console>) {
    loop {
        tokio::time::sleep(HOUSEKEEPING_INTERVAL).await;
        let Some(console) = console.upgrade() else { return };
        console.transcoder.expire();

        let needs_sign_in = console.settings.cluster.requires_sign_in();
        let mut sessions = console.sessions.lock();
        if needs_sign_in {
            // A listener with authentication may have been added since the shared session started.
            sessions.remove(&None);
        }
        if sessions.expire(Instant::now()) {
            ottla_sys::release_free_memory();
        }
        for entry in sessions.0.values() {
            entry.session.registry.expire();
            tokio::task::spawn_local(crate::api::sample_lags(
                console.clone(),
                entry.session.clone(),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sign_in(sessions: &mut Sessions, id: u8, user: &str, now: Instant) {
        let session = Session::new(Some(user.to_owned()), ClientOptions::new(Vec::new()));
        sessions.insert(Some([id; 32]), Arc::new(session), now);
    }

    #[test]
    fn one_user_cannot_end_the_sessions_of_others() {
        let (mut sessions, start) = (Sessions::default(), Instant::now());
        let at = |seconds: u8| start + Duration::from_secs(seconds.into());
        sign_in(&mut sessions, 0, "alice", start);
        (1..100).for_each(|id| sign_in(&mut sessions, id, "mallory", at(id)));
        assert_eq!(sessions.0.len(), 1 + SESSIONS_PER_USER_MAX);
        assert!(sessions.get(&Some([0; 32]), at(100)).is_some());
        (101..200).for_each(|id| sign_in(&mut sessions, id, &format!("user{id}"), at(id)));
        assert_eq!(sessions.0.len(), SESSIONS_MAX);
    }

    #[tokio::test]
    async fn idle_connections_are_bounded_and_dropped_after_a_slow_call() {
        let session = Session::new(None, ClientOptions::new(Vec::new()));
        let idle = || session.with_clients(|it| it.idle.len());
        drop(Vec::from_iter((0..20).map(|_| session.caller())));
        assert_eq!(idle(), IDLE_CLIENTS_MAX);
        let mut slow = session.caller();
        assert_eq!(idle(), IDLE_CLIENTS_MAX - 1);
        slow.started_at -= SLOW_CALL;
        session.with_clients(|it| it.created_at -= SLOW_CALL);
        drop(slow);
        assert_eq!(idle(), 0);
    }

    #[test]
    fn sessions_end_when_idle_or_old() {
        let (mut sessions, start) = (Sessions::default(), Instant::now());
        sign_in(&mut sessions, 1, "idle", start);
        sign_in(&mut sessions, 2, "busy", start);
        assert!(sessions.get(&Some([1; 32]), start + IDLE_TIMEOUT).is_none());
        let uses = (1..100)
            .take_while(|n| sessions.get(&Some([2; 32]), start + IDLE_TIMEOUT / 2 * *n).is_some());
        assert_eq!(uses.count(), 47);
        assert!(sessions.expire(start + LIFETIME) && sessions.0.is_empty());
    }
}
