//! Reports what a user without permissions on the cluster may do with its topics.

use ottla_auth::Operation;
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_protocol::MetadataRequest;

use super::{Report, Verdict};

const CHECK: &str = "permissions";

pub(super) async fn check(admin: &Admin, report: &mut Report) {
    let request = MetadataRequest {
        topics: None,
        include_topic_authorized_operations: true,
        ..MetadataRequest::default()
    };
    let response = async { admin.client().connect_to_any_broker().await?.send(&request).await };

    let topics = match response.await {
        Ok(response) => response.topics,
        Err(error) => {
            report.add(CHECK, Verdict::Skipped, error.to_string());
            return;
        }
    };

    let count = |operation: Operation| {
        topics
            .iter()
            .filter(|it| it.topic_authorized_operations & (1 << operation.code()) != 0)
            .count()
    };
    let writable = count(Operation::Write);
    let readable = count(Operation::Read);
    let detail =
        format!("this user may write to {} and read {readable}", pluralize(writable, "topic"));

    if writable + readable > 0 {
        report.add(CHECK, Verdict::Ok, detail);
    } else {
        let advice = "Unless its topics are still to be created, an administrator must grant access with `ottla acl grant`.";
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    }

    let detail =
        "the ACLs of groups and transactional ids depend on their names, which are not known here";
    report.add(CHECK, Verdict::Skipped, detail);
}
