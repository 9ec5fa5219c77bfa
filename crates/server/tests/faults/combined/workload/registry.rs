//! Clients of the schema registry. Each uses one broker, and prefers the versions that were just written through any.

pub(crate) mod client;
pub(crate) mod validated;

use std::sync::Arc;

use ottla_testkit::Random;
use ottla_types::NodeId;
use tokio::task::JoinSet;

use super::pacing_interval;
use crate::combined::checker::registry::{
    Deletion, RegistryHistory, Request, SchemaKind, Version, context_of,
};
use crate::combined::context::Context;

pub(crate) const TOPIC: &str = "_schemas";

/// Nothing in the first subject is ever deleted.
pub(crate) const SUBJECTS: [&str; 4] = [validated::SUBJECT, "first", "second", ":.team:first"];

/// A subject in IMPORT mode, whose only schema is unparsable.
pub(crate) const IMPORTED_SUBJECT: &str = ":.imports:legacy";

/// A subject that only the end of a run uses.
pub(crate) const FINAL_SUBJECT: &str = "final";

/// The same for all writers, so that they race.
const WRITE_PERIOD_MS: u64 = 500;
const READ_PERIOD_MS: u64 = 410;

type Chooser = fn(&mut RegistryHistory, &mut Random) -> Request;

pub(super) fn spawn(context: &Arc<Context>, tasks: &mut JoinSet<()>, random: &mut Random) {
    let brokers = context.plan.broker_ids();
    let mut fork = || Random::new(random.next_u64());

    for broker in brokers.iter().cycle().take(brokers.len().max(2)) {
        tasks.spawn(run(context.clone(), *broker, WRITE_PERIOD_MS, choose_write, fork()));
    }
    for broker in brokers {
        tasks.spawn(run(context.clone(), broker, READ_PERIOD_MS, choose_read, fork()));
    }

    tasks.spawn(validated::produce_valid(context.clone(), fork()));
    tasks.spawn(validated::produce_invalid(context.clone(), fork()));
}

pub(crate) async fn run(
    context: Arc<Context>,
    broker: NodeId,
    period_ms: u64,
    choose: Chooser,
    mut random: Random,
) {
    let mut pace = pacing_interval(period_ms);

    loop {
        pace.tick().await;

        let request = choose(&mut context.checker().registry, &mut random);
        client::call(&context, broker, request).await;
    }
}

fn choose_write(history: &mut RegistryHistory, random: &mut Random) -> Request {
    let subject = *random.choose(&SUBJECTS);
    let recent = choose_recent(history, random, |it| SUBJECTS[1..].contains(&it.subject));
    let soft_deletion = history.last_acknowledged_deletion().filter(|it| !it.is_permanent);

    match (random.below(10), recent, soft_deletion) {
        (0..=2, _, Some(deletion)) => Request::Delete(Deletion { is_permanent: true, ..deletion }),
        (3 | 4, Some(version), _) => Request::Delete(Deletion {
            subject: version.subject,
            number: if random.once_in(3) { None } else { Some(version.number) },
            is_permanent: false,
        }),
        (5, Some(version), _) => Request::Register(subject, version.schema),
        _ => {
            let kind = if random.once_in(4) { SchemaKind::Text } else { SchemaKind::Long };
            Request::Register(subject, history.new_schema(kind))
        }
    }
}

fn choose_read(history: &mut RegistryHistory, random: &mut Random) -> Request {
    match (random.below(20), choose_recent(history, random, |_| true)) {
        (0..=9, Some(version)) => Request::ReadId(context_of(version.subject), version.id),
        (10..=18, Some(version)) => Request::ReadVersion(version.subject, version.number),
        _ => Request::List,
    }
}

fn choose_recent(
    history: &RegistryHistory,
    random: &mut Random,
    is_eligible: fn(&Version) -> bool,
) -> Option<Version> {
    let count = *random.choose(&[1, 1, 2, 3, 10]);
    history.registered().filter(is_eligible).take(count).last()
}
