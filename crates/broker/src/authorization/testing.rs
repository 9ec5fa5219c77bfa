//! Request contexts for clients with limited permissions, for handler tests.

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_auth::{Acl, Operation, Principal, ResourceType};
use ottla_net::ConnectionContext;
use ottla_protocol::ApiKey;
use ottla_types::{MonoTime, Uuid};

use super::{AclStore, AuthorizerState, Permissions};
use crate::authentication::ClientIdentity;
use crate::request::{ListenerKind, RequestContext};

/// The operation, resource type and resource name of each ACL granted to a client.
pub(crate) type GrantedAcls<'a> = &'a [(Operation, ResourceType, &'a str)];

/// A request context for a client with exactly these ACLs. `None` means that there is no authorizer.
pub(crate) fn request_context(
    api: ApiKey,
    version: i16,
    granted: Option<GrantedAcls<'_>>,
) -> RequestContext {
    let principal = Principal::user("ada");
    let rules = granted.map(|granted| {
        let acl = |(at, &(operation, kind, name)): (usize, _)| {
            let id = Uuid(u128::try_from(at + 1).unwrap().to_be_bytes());
            (id, Acl::allow(principal.clone(), operation, kind, name))
        };
        let acls = AclStore::new(Vec::new(), false);
        acls.apply_changes([], granted.iter().enumerate().map(acl));
        acls.complete_loading();
        Arc::new(AuthorizerState { acls: acls.into(), audit: Arc::default() })
    });
    let address = SocketAddr::from(([127, 0, 0, 1], 9));
    let connection = Arc::new(ConnectionContext::detached(1, "PLAINTEXT", address, address));
    let identity =
        Arc::new(ClientIdentity { principal, by_token: false, host: "127.0.0.1".to_owned() });
    RequestContext {
        api,
        version,
        correlation_id: 1,
        client_id: None,
        listener: connection.listener.clone(),
        kind: ListenerKind::Broker,
        peer: address,
        connection,
        bytes: 0,
        received: MonoTime::ZERO,
        started: MonoTime::ZERO,
        forwarded: false,
        fetch_header_tags: None,
        permissions: Permissions { identity, state: rules, api: api.name(), now: MonoTime::ZERO },
    }
}
