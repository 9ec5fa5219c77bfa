//! The ACLs used to authorize requests.
//!
//! A starting node has only the ACLs on its disk, which may be stale or missing. They are collected but not used until
//! the node has caught up with the metadata; as in Kafka, only super users are allowed until then.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use ottla_auth::{Acl, Authorizer, Principal};
use ottla_types::Uuid;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The ACL state that decisions are based on.
#[derive(Debug)]
pub(super) enum AclState {
    /// The node has not caught up, so only these super users are allowed.
    Loading(Vec<Principal>),
    /// The node has applied all changes committed before it started.
    Loaded(Authorizer),
}

#[derive(Debug)]
pub(super) struct AclStore {
    /// The ACLs in the metadata applied so far. They are copied to `current` only once loading is complete.
    collected: Mutex<Authorizer>,
    current: ArcSwap<AclState>,
    loaded: watch::Sender<bool>,
}

impl AclStore {
    pub(super) fn new(super_users: Vec<Principal>, allows_without_acl: bool) -> Self {
        Self {
            collected: Mutex::new(Authorizer::new(super_users.clone(), allows_without_acl)),
            current: ArcSwap::from_pointee(AclState::Loading(super_users)),
            loaded: watch::Sender::new(false),
        }
    }

    pub(super) fn current(&self) -> Guard<Arc<AclState>> {
        self.current.load()
    }

    pub(super) fn apply_changes(
        &self,
        removed: impl IntoIterator<Item = Uuid>,
        added: impl IntoIterator<Item = (Uuid, Acl)>,
    ) {
        let mut collected = self.collected.lock();
        collected.apply_changes(removed, added);
        if self.is_loaded() {
            self.current.store(Arc::new(AclState::Loaded(collected.clone())));
        }
    }

    /// Starts using the collected ACLs for decisions.
    pub(super) fn complete_loading(&self) {
        let collected = self.collected.lock();
        self.current.store(Arc::new(AclState::Loaded(collected.clone())));
        self.loaded.send_replace(true);
    }

    pub(super) fn is_loaded(&self) -> bool {
        matches!(**self.current(), AclState::Loaded(_))
    }

    pub(super) async fn wait_until_loaded(&self) {
        // This cannot fail: the store owns the sender.
        let _ = self.loaded.subscribe().wait_for(|loaded| *loaded).await;
    }
}
