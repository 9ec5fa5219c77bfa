//! DescribeAcls (29), CreateAcls (30), DeleteAcls (31).
//!
//! Every node has the ACLs in its metadata; only the active controller changes them. As in Kafka, a node without an
//! authorizer returns SECURITY_DISABLED: at the top level for DescribeAcls, otherwise for each ACL or filter.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata::controller::ApiError;
use ottla_metadata::{Acl, AclFilter, ClusterImage};
use ottla_protocol::create_acls_request::CreateAclsRequest;
use ottla_protocol::create_acls_response::CreateAclsResponse;
use ottla_protocol::delete_acls_request::DeleteAclsRequest;
use ottla_protocol::delete_acls_response::DeleteAclsResponse;
use ottla_protocol::describe_acls_request::DescribeAclsRequest;
use ottla_protocol::describe_acls_response::{
    AclDescription, DescribeAclsResource, DescribeAclsResponse,
};
use ottla_types::ErrorCode;

use super::controller::{self, authorize_cluster, error_fields};
use super::forward::forward;
use crate::parts::NodeParts;
use crate::request::{ListenerKind, Reply, RequestContext};

/// The UNKNOWN code of resource types, pattern types, operations and permission types. Kafka closes the connection if a
/// request contains it.
const UNKNOWN: i8 = 0;

pub(crate) fn describe(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DescribeAclsRequest,
) -> Reply<DescribeAclsResponse> {
    let types = [
        request.resource_type_filter,
        request.pattern_type_filter,
        request.operation,
        request.permission_type,
    ];
    if types.contains(&UNKNOWN) {
        return reject_unknown_type();
    }

    let error_reply = |error: &ApiError| {
        let (error_code, error_message) = error_fields(error);
        Reply::Now(DescribeAclsResponse { error_code, error_message, ..Default::default() })
    };
    if let Err(error) = authorize_cluster(ctx) {
        return error_reply(&error);
    }
    if !parts.authorization.is_enabled() {
        let text = "No Authorizer is configured on the broker";
        return error_reply(&ApiError::new(ErrorCode::SecurityDisabled, text));
    }

    let text = |value: Option<Str>| value.map(|text| text.to_string());
    let filter = AclFilter {
        resource_type: request.resource_type_filter,
        resource_name: text(request.resource_name_filter),
        pattern_type: request.pattern_type_filter,
        principal: text(request.principal_filter),
        host: text(request.host_filter),
        operation: request.operation,
        permission_type: request.permission_type,
    };

    let resources = matching_acls(&parts.node.image.load(), &filter);
    Reply::Now(DescribeAclsResponse { error_message: None, resources, ..Default::default() })
}

/// The ACLs that match `filter`, grouped by resource pattern.
fn matching_acls(image: &ClusterImage, filter: &AclFilter) -> Vec<DescribeAclsResource> {
    let mut by_pattern: BTreeMap<(i8, &str, i8), Vec<&Acl>> = BTreeMap::new();
    for (_, acl) in image.matching_acls(filter) {
        let pattern = (acl.resource_type, acl.resource_name.as_str(), acl.pattern_type);
        by_pattern.entry(pattern).or_default().push(acl);
    }

    let resource = |((resource_type, name, pattern_type), mut acls): (_, Vec<&Acl>)| {
        acls.sort_unstable();
        // A metadata log written by another implementation may contain duplicate ACLs.
        acls.dedup();
        let acls = acls.into_iter().map(|acl| AclDescription {
            principal: Str::from(acl.principal.as_str()),
            host: Str::from(acl.host.as_str()),
            operation: acl.operation,
            permission_type: acl.permission_type,
        });
        DescribeAclsResource {
            resource_type,
            resource_name: Str::from(name),
            pattern_type,
            acls: acls.collect(),
        }
    };

    by_pattern.into_iter().map(resource).collect()
}

pub(crate) fn create(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: CreateAclsRequest,
) -> Reply<CreateAclsResponse> {
    let types = request.creations.iter().flat_map(|creation| {
        [
            creation.resource_type,
            creation.resource_pattern_type,
            creation.operation,
            creation.permission_type,
        ]
    });
    if types.into_iter().any(|code| code == UNKNOWN) {
        return reject_unknown_type();
    }
    match ctx.kind {
        ListenerKind::Broker => forward(&parts.forwarder, ctx, request),
        ListenerKind::Controller => controller::acls::create(parts, ctx, &request),
    }
}

pub(crate) fn delete(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: DeleteAclsRequest,
) -> Reply<DeleteAclsResponse> {
    let types = request.filters.iter().flat_map(|filter| {
        [
            filter.resource_type_filter,
            filter.pattern_type_filter,
            filter.operation,
            filter.permission_type,
        ]
    });
    if types.into_iter().any(|code| code == UNKNOWN) {
        return reject_unknown_type();
    }
    match ctx.kind {
        ListenerKind::Broker => forward(&parts.forwarder, ctx, request),
        ListenerKind::Controller => controller::acls::delete(parts, ctx, &request),
    }
}

fn reject_unknown_type<R>() -> Reply<R> {
    Reply::Close("ACL request contains an UNKNOWN type or operation".into())
}

#[cfg(test)]
mod tests {
    use ottla_metadata::generated::AccessControlEntryRecord;
    use ottla_types::{Offset, Uuid};

    use super::*;

    #[test]
    fn acls_are_grouped_by_resource_pattern() {
        let mut image = ClusterImage::new();
        let all = [("b", 4, 1), ("a", 3, 2), ("b", 3, 3), ("b", 3, 3), ("b", 4, 4)];
        for ((name, operation, number), pattern_type) in all.into_iter().zip([3, 3, 3, 3, 4]) {
            let acl = AccessControlEntryRecord {
                id: Uuid::from_parts(1, number),
                resource_type: 2,
                resource_name: name.into(),
                pattern_type,
                principal: "User:ada".into(),
                host: "*".into(),
                operation,
                permission_type: 3,
            };
            image.apply(&acl.into(), Offset(1)).unwrap();
        }
        let describe_lines = |filter: &AclFilter| -> Vec<String> {
            let resources = matching_acls(&image, filter);
            let line = |resource: &DescribeAclsResource| {
                let operations: Vec<i8> = resource.acls.iter().map(|acl| acl.operation).collect();
                format!("{} {} {operations:?}", resource.resource_name, resource.pattern_type)
            };
            resources.iter().map(line).collect()
        };
        assert_eq!(describe_lines(&AclFilter::ALL), ["a 3 [3]", "b 3 [3, 4]", "b 4 [4]"]);
        assert_eq!(
            describe_lines(&AclFilter { operation: 3, ..AclFilter::ALL }),
            ["a 3 [3]", "b 3 [3]"]
        );
        assert!(describe_lines(&AclFilter { operation: 99, ..AclFilter::ALL }).is_empty());
    }
}
