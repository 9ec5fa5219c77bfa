//! The rows for clusters with several listeners, and for followers that cannot fetch.

use super::*;

const STALLED: &str = "- 1 partition with an in-sync replica that cannot fetch: t-0";

#[test]
fn console_checks_the_listener_that_it_does_not_use() {
    let timed_out = Some(Probe::Failed("timed out".to_owned()));
    let failed = |address: &str, fault: &str| {
        format!("Failed: broker 3 advertises {address} on listener PLAINTEXT, {fault}")
    };
    let advisory = |attempt: &str| {
        format!(
            "Advisory: this broker's machine cannot connect to broker 3 on listener PLAINTEXT ({attempt})"
        )
    };
    let shared = |rest: &str| format!("Failed: brokers 2, 3 advertise the same address, {rest}");

    for (address, probe, expected) in [
        ("b3:1", Some(Probe::Refused), failed("b3:1", "where nothing listens")),
        ("[::]:9092", None, failed("[::]:9092", "which is a wildcard address")),
        ("b2:9092", Some(Probe::Connects), shared("b2:9092, on listener PLAINTEXT")),
        ("b2:9093", Some(Probe::Connects), shared("b2:9093, on listeners INTERNAL, PLAINTEXT")),
        ("b3:1", timed_out, advisory("b3:1: timed out")),
        ("balancer:1", Some(Probe::Refused), advisory("balancer:1: connection refused")),
        ("localhost:1", Some(Probe::Refused), advisory("localhost:1: connection refused")),
        ("b3:9092", None, "Unknown: advertised listener".to_owned()),
    ] {
        let fault = |it: &mut Observations| {
            it.use_two_listeners(Vantage::Broker);
            it.advertise(3, "PLAINTEXT", address, probe);
        };
        check(3, fault, &[&expected]);
    }
}

#[test]
fn refused_loopback_address_is_a_failure_only_if_that_of_another_broker_works() {
    for (others, expected) in [(Probe::Connects, Some(Severity::Failed)), (Probe::Refused, None)] {
        let mut observed = Observations::of_brokers(3);
        observed.use_two_listeners(Vantage::Broker);

        for (id, probe) in [(1, others.clone()), (2, others), (3, Probe::Refused)] {
            observed.advertise(id, "INTERNAL", &format!("127.0.0.1:1{id}"), None);
            observed.advertise(id, "PLAINTEXT", &format!("localhost:2{id}"), Some(probe));
        }

        assert_eq!(diagnose(&observed).findings.first().map(|it| it.severity), expected);
        assert_eq!(listeners::advisories(&observed).is_empty(), expected.is_some());
    }
}

#[test]
fn sidecar_listeners_and_published_ports_are_only_advisories() {
    type Address = fn(u32) -> String;

    let setups: [(Address, _); 2] = [
        (|_| "localhost:1".to_owned(), Probe::Connects),
        (|id| format!("b{id}:29092"), Probe::Refused),
    ];
    for (address, probe) in setups {
        let mut observed = Observations::of_brokers(3);
        observed.use_two_listeners(Vantage::Broker);
        for id in 1..=3 {
            observed.advertise(id, "PLAINTEXT", &address(id), Some(probe.clone()));
        }

        assert!(diagnose(&observed).findings.is_empty(), "{}", address(1));
        assert_eq!(listeners::advisories(&observed).len(), 1, "{}", address(1));
    }
}

#[test]
fn console_reports_missing_and_unknown_listeners_but_not_those_of_a_stopped_broker() {
    type Fault = fn(&mut Observations);

    let faults: [(Fault, &[&str]); 4] = [
        (|_| (), &[]),
        (|it| it.endpoints().truncate(5), &["Advisory: listener PLAINTEXT is missing on broker 3"]),
        (
            |it| it.listeners = Err(Gap::not_permitted("an ACL")),
            &["NotPermitted: advertised listener"],
        ),
        (
            |it| {
                it.advertise(3, "PLAINTEXT", "b2:9092", None);
                it.fence(3, Contact::Refused);
            },
            &["Warning: broker 3 is down"],
        ),
    ];

    for (fault, expected) in faults {
        let in_console = |it: &mut Observations| {
            it.use_two_listeners(Vantage::Broker);
            fault(it);
        };
        check(3, in_console, expected);
    }
}

#[test]
fn client_is_told_of_a_shared_inter_broker_address() {
    let fault = |it: &mut Observations| {
        it.use_two_listeners(Vantage::Client);
        it.advertise(3, "INTERNAL", "b2:9093", None);
        it.add_topic("t", &[3, 1, 2], &[3]);
    };

    let cause = "Failed: brokers 2, 3 advertise the same address, b2:9093, on listener INTERNAL";
    check(3, fault, &[cause, UNDER_MIN_ISR, UNDER_REPLICATED]);
}

#[test]
fn leader_that_no_follower_can_fetch_from_is_the_cause() {
    const FETCHES: &str = "brokers 1, 2 cannot fetch from broker 3: refused";
    const ADDRESS: &str = "Failed: broker 3 is not reachable at the advertised address (b3:9093: connection refused), \
        on the inter-broker listener INTERNAL";

    let cause = format!("Failed: {FETCHES}");
    let symptom = format!("- {FETCHES}");

    for (vantage, isr, expected) in [
        (Vantage::Client, &[3, 1, 2][..], &[&cause, STALLED][..]),
        (Vantage::Client, &[3], &[&cause, UNDER_MIN_ISR, UNDER_REPLICATED]),
        (Vantage::Broker, &[3, 1, 2], &[ADDRESS, STALLED, &symptom]),
        (Vantage::Broker, &[3], &[ADDRESS, UNDER_MIN_ISR, &symptom, UNDER_REPLICATED]),
    ] {
        let fault = |it: &mut Observations| {
            it.use_two_listeners(vantage);
            it.add_topic("t", &[3, 1, 2], isr);
            it.fail_fetches(&[1, 2], 3);

            if vantage == Vantage::Broker {
                it.lose_contact(3, Contact::Refused);
                it.still_fetching.insert(NodeId(3));
            }
        };

        check(3, fault, expected);
        assert!(advice(fault, "replication_failure").contains("listener INTERNAL of broker 3"));
        if isr.len() == 1 {
            assert!(advice(fault, "under_replicated").starts_with("Check broker 3."));
        }
    }
}

#[test]
fn follower_that_cannot_fetch_is_a_failure_while_it_is_in_sync() {
    let one_leader = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 3], &[1, 2, 3]);
        it.add_topic("led-by-2", &[2, 1, 3], &[2, 1, 3]);
        it.fail_fetches(&[3], 1);
    };
    check(3, one_leader, &["Failed: broker 3 cannot fetch from broker 1: refused", STALLED]);

    let two_followers =
        |it: &mut Observations| (1..=3).for_each(|leader| it.fail_fetches(&[4, 5], leader));
    let expected = [
        "Warning: broker 5 cannot fetch from brokers 1, 2, 3: refused",
        "Warning: broker 4 cannot fetch from brokers 1, 2, 3: refused",
    ];
    check(5, two_followers, &expected);

    let cut_off = |it: &mut Observations| {
        it.add_topic("t", &[1, 2, 3], &[1, 2]);
        it.fail_fetches(&[1, 2], 3);
        (1..=2).for_each(|leader| it.fail_fetches(&[3], leader));
    };
    let expected = [
        "Warning: brokers 1, 2 cannot fetch from broker 3: refused",
        "- broker 3 cannot fetch from brokers 1, 2: refused",
        UNDER_REPLICATED,
    ];
    check(3, cut_off, &expected);
}

#[test]
fn only_the_partitions_of_a_failing_fetcher_are_stalled() {
    const FETCHES: &str = "broker 3 cannot fetch from broker 1: refused";

    for (index, expected) in
        [(0, &[&format!("Failed: {FETCHES}"), STALLED][..]), (1, &[&format!("Warning: {FETCHES}")])]
    {
        let fault = |it: &mut Observations| {
            it.add_topic("t", &[1, 2, 3], &[1, 2, 3]);
            it.fail_fetches(&[3], 1);

            let topic = it.metadata.topics[0].id.to_string();
            it.broker(3).fetch_errors[0].partitions = Some([(topic, index)].into());
        };
        check(3, fault, expected);
    }
}

#[test]
fn full_disk_does_not_hide_that_a_leader_cannot_be_fetched_from() {
    let fault = |it: &mut Observations| {
        it.add_topic("t", &[3, 1, 2], &[3, 1, 2]);
        it.broker(3).directories.as_mut().unwrap()[0].space = Some((0, 1 << 40));
        it.fail_fetches(&[1, 2], 3);
    };

    let full = "Failed: broker 3 has a full log directory, /data: 0 B free";
    check(3, fault, &[full, "Failed: brokers 1, 2 cannot fetch from broker 3: refused", STALLED]);
}
