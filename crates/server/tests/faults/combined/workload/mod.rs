//! The clients of a phase. Each is a task that runs until the phase ends and reports to the checker.
//!
//! Clients expect errors: a failed request may or may not have taken effect, and the client carries on.

pub(super) mod admin;
pub(super) mod consumer;
pub(super) mod dead_letters;
pub(super) mod entries;
pub(super) mod exactly_once;
pub(super) mod group_churn;
pub(super) mod groups;
pub(super) mod producer;
pub(super) mod registry;
pub(super) mod share;
pub(super) mod streams;
pub(super) mod transactions;
pub(super) mod writer;

use std::sync::Arc;
use std::time::Duration;

use ottla_testkit::Random;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use super::checker::Isolation;
use super::context::Context;
use super::feature::Feature;

/// Spawns the plan's clients on the current runtime.
pub(super) fn spawn(context: &Arc<Context>, random: &mut Random) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let mut fork = || Random::new(random.next_u64());
    for broker in context.plan.broker_ids() {
        for number in 0..writer::WRITERS {
            tasks.spawn(writer::run(context.clone(), broker, number, fork()));
        }
        for isolation in isolation_levels(context) {
            tasks.spawn(consumer::run(context.clone(), broker, isolation, fork()));
        }
    }
    tasks.spawn(producer::run(context.clone(), fork()));
    if context.plan.has(Feature::Transactions) {
        for number in 0..transactions::PRODUCERS {
            tasks.spawn(transactions::run(context.clone(), number, fork()));
        }
    }
    if context.plan.has(Feature::ShareConsumers) {
        share::spawn(context, &mut tasks, &mut fork());
    }
    if context.plan.has(Feature::ConsumerGroups) {
        groups::spawn(context, &mut tasks, &mut fork());
    }
    if context.plan.has(Feature::ExactlyOnce) {
        exactly_once::spawn(context, &mut tasks, &mut fork());
    }
    if context.plan.has(Feature::GroupChurn) {
        for _ in 0..group_churn::CLIENTS {
            tasks.spawn(group_churn::run(context.clone(), fork()));
        }
    }
    if context.plan.has(Feature::StreamsGroups) {
        tasks.spawn(streams::run(context.clone(), fork()));
    }
    if context.plan.has(Feature::StoredEntries) {
        for new_entry in [entries::Entry::GroupConfig, entries::Entry::GroupOffset] {
            tasks.spawn(entries::run(context.clone(), new_entry, fork()));
        }
    }
    for operation in admin::OPERATIONS.into_iter().filter(|it| context.plan.has(*it)) {
        tasks.spawn(admin::run(context.clone(), operation, fork()));
    }
    if context.plan.has(Feature::SchemaRegistry) {
        registry::spawn(context, &mut tasks, &mut fork());
    }
    tasks
}

/// The isolation levels that give different results in this run.
pub(super) fn isolation_levels(context: &Context) -> Vec<Isolation> {
    let committed = context.plan.has(Feature::Transactions).then_some(Isolation::ReadCommitted);
    committed.into_iter().chain([Isolation::ReadUncommitted]).collect()
}

/// Limits the loop of a busy client, whose period on real nodes is `period_ms`.
pub(super) fn load_interval(context: &Context, period_ms: u64) -> Interval {
    let slowdown = context.plan.slowdown;
    pacing_interval((period_ms * slowdown).min(400 + 25 * slowdown))
}

/// Limits a loop to one iteration per period.
pub(super) fn pacing_interval(period_ms: u64) -> Interval {
    let mut interval = tokio::time::interval(Duration::from_millis(period_ms));
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
