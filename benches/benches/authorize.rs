//! Benchmarks authorization against 10,000 ACLs in several distributions.

#![allow(clippy::indexing_slicing, reason = "no untrusted input is read")]

use criterion::{Criterion, criterion_group, criterion_main};
use ottla_auth::{
    Acl, Action, Authorizer, Client, Operation, PatternType, Principal, ResourceType, host_name,
};
use ottla_types::Uuid;

const ACLS: u64 = 10_000;

/// Builds an authorizer with `ACLS` ACLs, each generated from its index.
fn authorizer(acl: impl Fn(u64) -> Acl) -> Authorizer {
    let mut authorizer = Authorizer::new([Principal::user("admin")], false);
    authorizer.apply_changes([], (0..ACLS).map(|at| (Uuid::from_parts(1, at), acl(at))));
    authorizer
}

fn topic_name(at: u64) -> String {
    format!("shop.orders.{at:05}")
}

fn allow_read(principal: Principal, name: &str) -> Acl {
    Acl::allow(principal, Operation::Read, ResourceType::Topic, name)
}

fn bench_authorize(c: &mut Criterion) {
    let user = |at: u64| Principal::user(&format!("CN=service-{at:05},O=Shop"));
    let distributions: [(&str, Authorizer); 4] = [
        ("a topic for each user", authorizer(|at| allow_read(user(at), &topic_name(at)))),
        ("all topics for one user", authorizer(|at| allow_read(user(0), &topic_name(at)))),
        ("all users of one topic", authorizer(|at| allow_read(user(at), &topic_name(0)))),
        (
            "prefixes for one user",
            authorizer(|at| Acl {
                pattern_type: PatternType::Prefixed,
                ..allow_read(user(0), &topic_name(at))
            }),
        ),
    ];
    let host = host_name([10, 0, 0, 1].into());
    let users: Vec<Principal> = (0..ACLS).map(user).collect();
    let topics: Vec<String> = (0..ACLS).map(topic_name).collect();
    let mut group = c.benchmark_group("authorize");
    for (name, authorizer) in &distributions {
        let mut at = 0;
        group.bench_function(*name, |b| {
            b.iter(|| {
                // Cycle through 100 of the 10,000 users and topics, evenly spaced.
                at = (at + 100) % topics.len();
                let principal = if name.ends_with("one user") { &users[0] } else { &users[at] };
                let name = if name.ends_with("one topic") { &topics[0] } else { &topics[at] };
                let action =
                    Action { operation: Operation::Read, resource_type: ResourceType::Topic, name };
                let decision = authorizer.authorize(Client { principal, host: &host }, action);
                assert!(decision.is_allowed());
            });
        });
    }
    group.finish();
    let mut authorizer = distributions[1].1.clone();
    c.bench_function("add one ACL to a user with 10,000", |b| {
        b.iter(|| authorizer.apply_changes([], [(Uuid::ONE, allow_read(user(0), "bills"))]));
    });
}

criterion_group!(benches, bench_authorize);
criterion_main!(benches);
