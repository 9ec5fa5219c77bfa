//! Group coordinator metrics.

use std::sync::Arc;

use ottla_coordinators::GroupFigures;
use ottla_group::{Counters, Stats};
use ottla_metrics::{label, table as names};

use crate::gauges::{count, number};
use crate::{Telemetry, computed};

type Figure = fn(&GroupFigures) -> usize;
type Counter = fn(&Counters) -> u64;

/// Registers the coordinator's gauges.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    under_old_names(telemetry);
    let partitions: [(_, Figure); 3] = [
        ("loading", |figures| figures.loading),
        ("active", |figures| figures.active),
        ("failed", |figures| figures.failed),
    ];
    for (state, figure) in partitions {
        let labels = label::State { state }.pairs();
        computed(telemetry, &names::COORDINATOR_PARTITIONS, &labels, move |s| {
            count(figure(&figures(s)))
        });
    }
    let groups: [(_, Figure); 4] = [
        ("Empty", |figures| figures.empty),
        ("PreparingRebalance", |figures| figures.preparing_rebalance),
        ("CompletingRebalance", |figures| figures.completing_rebalance),
        ("Stable", |figures| figures.stable),
    ];
    for (state, figure) in groups {
        let labels = label::State { state }.pairs();
        computed(telemetry, &names::CLASSIC_GROUP_COUNT, &labels, move |s| {
            count(figure(&figures(s)))
        });
    }
    computed(
        telemetry,
        &names::GROUP_COUNT,
        &label::Protocol { protocol: "classic" }.pairs(),
        move |s| count(figures(s).classic()),
    );
    let groups: [(_, Figure); 4] = [
        ("Empty", |figures| figures.consumer_empty),
        ("Assigning", |figures| figures.consumer_assigning),
        ("Reconciling", |figures| figures.consumer_reconciling),
        ("Stable", |figures| figures.consumer_stable),
    ];
    for (state, figure) in groups {
        let labels = label::State { state }.pairs();
        computed(telemetry, &names::CONSUMER_GROUP_COUNT, &labels, move |s| {
            count(figure(&figures(s)))
        });
    }
    computed(
        telemetry,
        &names::GROUP_COUNT,
        &label::Protocol { protocol: "consumer" }.pairs(),
        move |s| count(figures(s).consumer()),
    );
    of_share_groups(telemetry);
    of_streams_groups(telemetry);
    crate::queues::register(telemetry);
    computed(telemetry, &names::OFFSET_COUNT, &[], move |s| count(figures(s).offsets));
    let loads = |s: &Telemetry| s.coordinators.groups.load_times();
    // Kafka reports NaN if there was no recent load.
    computed(telemetry, &names::COORDINATOR_LOAD_AVG, &[], move |s| {
        loads(s).map_or(f64::NAN, |(mean, _)| mean)
    });
    computed(telemetry, &names::COORDINATOR_LOAD_MAX, &[], move |s| {
        loads(s).map_or(f64::NAN, |(_, max)| max)
    });
    let counters: [(_, Counter); 5] = [
        (&names::OFFSET_COMMITS, |counters| counters.offset_commits),
        (&names::OFFSET_EXPIRATIONS, |counters| counters.offset_expirations),
        (&names::OFFSET_DELETIONS, |counters| counters.offset_deletions),
        (&names::GROUP_REBALANCES, |counters| counters.completed_rebalances),
        (&names::CONSUMER_GROUP_REBALANCES, |counters| counters.consumer_rebalances),
    ];
    for (definition, counter) in counters {
        computed(telemetry, definition, &[], move |s| number(counter(&figures(s).counters)));
    }
}

fn of_share_groups(telemetry: &Arc<Telemetry>) {
    let groups: [(_, Figure); 2] =
        [("Empty", |it| it.share_empty), ("Stable", |it| it.share_stable)];
    for (state, figure) in groups {
        let labels = label::State { state }.pairs();
        computed(telemetry, &names::SHARE_GROUP_COUNT, &labels, move |s| {
            count(figure(&figures(s)))
        });
    }
    computed(telemetry, &names::GROUP_COUNT, &label::Protocol { protocol: "share" }.pairs(), |s| {
        let figures = figures(s);
        count(figures.share_empty + figures.share_stable)
    });
    computed(telemetry, &names::SHARE_GROUP_REBALANCES, &[], |s| {
        number(figures(s).share_rebalances)
    });
}

fn of_streams_groups(telemetry: &Arc<Telemetry>) {
    for (place, state) in Stats::STREAMS_STATES.into_iter().enumerate() {
        computed(
            telemetry,
            &names::STREAMS_GROUP_COUNT,
            &label::State { state }.pairs(),
            move |s| count(figures(s).streams.get(place).copied().unwrap_or(0)),
        );
    }
    let labels = label::Protocol { protocol: "streams" }.pairs();
    computed(telemetry, &names::GROUP_COUNT, &labels, |s| count(figures(s).streams.iter().sum()));
    computed(telemetry, &names::STREAMS_GROUP_REBALANCES, &[], |s| {
        number(figures(s).streams_rebalances)
    });
}

fn figures(telemetry: &Telemetry) -> GroupFigures {
    telemetry.coordinators.groups.figures()
}

/// Registers classic group metrics under the legacy names that predate Kafka's other group types.
fn under_old_names(telemetry: &Arc<Telemetry>) {
    let old: [(_, Figure); 6] = [
        (&names::OLD_GROUPS, GroupFigures::classic),
        (&names::OLD_GROUPS_EMPTY, |figures| figures.empty),
        (&names::OLD_GROUPS_PREPARING, |figures| figures.preparing_rebalance),
        (&names::OLD_GROUPS_COMPLETING, |figures| figures.completing_rebalance),
        (&names::OLD_GROUPS_STABLE, |figures| figures.stable),
        (&names::OLD_OFFSETS, |figures| figures.offsets),
    ];
    for (definition, figure) in old {
        computed(telemetry, definition, &[], move |s| count(figure(&figures(s))));
    }
}
