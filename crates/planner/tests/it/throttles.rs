//! Managed throttles next to each other, and next to those of an operator.

use std::collections::BTreeSet;

use ottla_planner::throttle::{Change, Changes, REPLICA_KEYS, Throttles};
use ottla_planner::{Move, Partition};

use crate::model::*;

const RATE: &str = "leader.replication.throttled.rate";

fn alter(state: &mut Throttles, changes: impl FnOnce(&Throttles) -> Changes) {
    for (topic, changes) in changes(state) {
        let configs =
            topic.map_or(&mut state.defaults, |topic| state.topics.entry(topic).or_default());
        for (key, change) in changes {
            let old = configs.remove(key).flatten().unwrap_or_default();
            let without = |list: &str| {
                Vec::from_iter(
                    old.split_terminator(',')
                        .filter(|it| list.split(',').all(|other| other != *it)),
                )
            };
            let new = match change {
                Change::Delete => continue,
                Change::Set(value) => value,
                Change::Append(list) => [without(&list), vec![&list]].concat().join(","),
                Change::Subtract(list) => without(&list).join(","),
            };
            assert!(new == "*" || !new.contains('*'), "a broker rejects {new}");
            configs.insert(key.to_owned(), Some(new));
        }
    }
}

fn moves(index: usize) -> [Move; 1] {
    [Move::new(&name(0, index), &Partition::new(ids(&[0, 1])), ids(&[0, 2]))]
}

#[test]
fn operator_configs_survive_and_nothing_is_left_behind() {
    for_each_seed(|random| {
        let mut state = Throttles::default();
        let lists = REPLICA_KEYS
            .map(|key| (key.to_owned(), Some(random.choose(&["*", "0:0,0:1,1:2"]).to_string())));
        state
            .topics
            .insert(name(0, 0).topic, lists.into_iter().filter(|_| random.once_in(2)).collect());
        state.defaults.extend(random.once_in(3).then(|| (RATE.to_owned(), Some("7".to_owned()))));
        let (original, mut running) = (state.clone(), BTreeSet::new());
        for step in 0..=20 {
            let index = random.index(3);
            if step == 20 {
                running.clear();
            } else if !running.remove(&name(0, index)) {
                alter(&mut state, |it| {
                    it.apply(&moves(index), random.below(100), |_| !running.is_empty())
                });
                running.insert(name(0, index));
            }
            alter(&mut state, |it| it.release_replicas(&running));
            alter(&mut state, |it| it.release_rates(|_| it.throttles_any(&running)));
            assert!(
                running
                    .iter()
                    .all(|it| state.throttles_any([it]) && state.defaults.contains_key(RATE))
            );
        }
        assert_eq!(state, original);
    });
}

#[test]
fn shared_rate_is_only_lowered_and_an_operator_has_the_last_word() {
    let mut state = Throttles::default();
    for (rate, is_shared, expected) in
        [(50, false, "50"), (90, true, "50"), (10, true, "10"), (90, false, "90")]
    {
        alter(&mut state, |it| it.apply(&moves(0), rate, |_| is_shared));
        assert_eq!(state.defaults[RATE].as_deref(), Some(expected));
    }
    alter(&mut state, |it| it.pin(&moves(0), 500));
    alter(&mut state, |it| it.apply(&moves(1), 90, |_| false));
    assert_eq!(state.defaults[RATE].as_deref(), Some("500"));
    state.defaults.insert(RATE.to_owned(), Some("7".to_owned()));
    alter(&mut state, |it| it.release_rates(|_| false));
    assert_eq!(Vec::from_iter(state.defaults.keys()), [RATE]);
}
