//! Connection quotas: how many connections a broker, a listener and an IP address may have, and how fast new
//! connections may be created (KIP-402, KIP-612).
//!
//! This module has no side effects: the time is passed in, and the result states which connections must wait or be
//! closed; [`crate::server`] acts on it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

/// A server's connection limits; they may change while it runs. The default is unlimited.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConnectionLimits {
    /// `max.connections`, for all listeners of one [group](crate::ListenerOptions::group); further connections wait.
    pub total_max: usize,
    /// `max.connections.per.ip`: further connections are closed immediately.
    pub per_ip_max: usize,
    /// `max.connections.per.ip.overrides`.
    pub per_ip_overrides: HashMap<IpAddr, usize>,
    /// `connection_creation_rate` by IP address: connections above the rate are closed.
    pub ip_rates: HashMap<IpAddr, u32>,
    /// The default rate for all other IP addresses.
    pub ip_rate_default: Option<u32>,
    /// `max.connection.creation.rate`: new connections per second across all listeners of a group.
    pub rate_max: u32,
    /// Per-listener limits, by listener name.
    pub listeners: HashMap<String, ListenerLimits>,
    /// The window over which rates are averaged: (`quota.window.num` - 1) times `quota.window.size.seconds`.
    pub rate_window: Duration,
}

/// Limits of one listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerLimits {
    /// `listener.name.X.max.connections`: further connections wait.
    pub connections_max: usize,
    /// `listener.name.X.max.connection.creation.rate`.
    pub rate_max: u32,
}

impl Default for ListenerLimits {
    fn default() -> Self {
        Self { connections_max: usize::MAX, rate_max: NO_RATE }
    }
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            total_max: usize::MAX,
            per_ip_max: usize::MAX,
            per_ip_overrides: HashMap::new(),
            ip_rates: HashMap::new(),
            ip_rate_default: None,
            rate_max: NO_RATE,
            listeners: HashMap::new(),
            rate_window: Duration::from_secs(10),
        }
    }
}

/// Kafka's default, the largest int, means no limit.
const NO_RATE: u32 = i32::MAX.unsigned_abs();

/// The properties of a listener that the limits depend on.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    pub(crate) name: String,
    /// Listeners in the same group share `total_max`, `rate_max` and the per-IP limits.
    pub(crate) group: u8,
    /// Whether the listener is exempt from `total_max` and `rate_max`.
    pub(crate) protected: bool,
}

/// A connection that counts towards the limits.
#[derive(Debug)]
struct Counted {
    gate: usize,
    ip: IpAddr,
}

/// The rate limits' decision on a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// Serve the connection after this delay.
    After(Duration),
    /// The IP address has exceeded its rate; close the connection after this delay.
    Closed(Duration),
}

/// The count limits' decision on a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The connection is admitted and counted; `excess` other connections must be closed to make room.
    Open { excess: usize },
    /// The IP address has too many connections.
    Refused,
    /// There are too many connections; retry when one has closed.
    Full,
}

/// Tracks a server's connection counts and connection creation rates.
#[derive(Debug)]
pub(crate) struct Quota {
    limits: ConnectionLimits,
    gates: Vec<Gate>,
    connections: HashMap<u64, Counted>,
    per_gate: Vec<usize>,
    per_ip: HashMap<(u8, IpAddr), usize>,
    gate_pace: Vec<Pace>,
    group_pace: HashMap<u8, Pace>,
    /// Rate limiters of the rate-limited IP addresses that have connected recently.
    ip_pace: HashMap<IpAddr, Pace>,
}

impl Quota {
    pub(crate) fn new(limits: ConnectionLimits, gates: Vec<Gate>) -> Self {
        Self {
            limits,
            connections: HashMap::new(),
            per_gate: vec![0; gates.len()],
            per_ip: HashMap::new(),
            gate_pace: vec![Pace::default(); gates.len()],
            group_pace: HashMap::new(),
            ip_pace: HashMap::new(),
            gates,
        }
    }

    pub(crate) fn set_limits(&mut self, limits: ConnectionLimits) {
        self.limits = limits;
    }

    /// Adds a listener and returns its index. A re-added listener keeps its previous index and group.
    pub(crate) fn add_gate(&mut self, gate: Gate) -> usize {
        self.gates.iter().position(|known| known.name == gate.name).unwrap_or_else(|| {
            self.gates.push(gate);
            self.per_gate.push(0);
            self.gate_pace.push(Pace::default());
            self.gates.len() - 1
        })
    }

    /// The connections of a listener.
    pub(crate) fn connections_of(&self, gate: usize) -> impl Iterator<Item = u64> {
        self.connections.iter().filter(move |(_, counted)| counted.gate == gate).map(|(id, _)| *id)
    }

    #[cfg(test)]
    fn count(&self) -> usize {
        self.connections.len()
    }

    /// Applies the rate limits to a new connection.
    pub(crate) fn arrived(&mut self, gate: usize, ip: IpAddr, now: Duration) -> Arrival {
        let over = self.over_rate_of_ip(ip, now);
        if over.is_zero() { Arrival::After(self.pause(gate, now)) } else { Arrival::Closed(over) }
    }

    /// How long the IP address must wait for a new connection. If that is zero, this connection is counted.
    fn over_rate_of_ip(&mut self, ip: IpAddr, now: Duration) -> Duration {
        let Some(rate_max) = self.limits.ip_rates.get(&ip).copied().or(self.limits.ip_rate_default)
        else {
            return Duration::ZERO;
        };
        if PACES_MAX <= self.ip_pace.len() {
            self.ip_pace.retain(|_, pace| now < pace.level);
        }
        let pace = self.ip_pace.entry(ip).or_default();
        let before = *pace;
        let over = pace.arrived(rate_max, self.limits.rate_window, now);
        if !over.is_zero() {
            *pace = before;
        }
        over
    }

    /// How long a connection must wait for the rate limits of its listener and listener group.
    fn pause(&mut self, gate: usize, now: Duration) -> Duration {
        let Some(Gate { name, group, protected }) = self.gates.get(gate) else {
            return Duration::ZERO;
        };
        let window = self.limits.rate_window;
        let of_gate = self.limits.listeners.get(name).copied().unwrap_or_default().rate_max;
        let own = self.gate_pace.get_mut(gate).map(|pace| pace.arrived(of_gate, window, now));
        // As in Kafka, inter-broker connections count towards the rate, but are not throttled.
        let pace = self.group_pace.entry(*group).or_default();
        let shared = pace.arrived(self.limits.rate_max, window, now);
        own.unwrap_or_default().max(if *protected { Duration::ZERO } else { shared })
    }

    /// Counts a connection if the limits allow it.
    pub(crate) fn enter(&mut self, id: u64, gate: usize, ip: IpAddr) -> Entry {
        let Some(Gate { name, group, protected }) = self.gates.get(gate) else {
            return Entry::Refused;
        };
        let of_gate = self.per_gate.get(gate).copied().unwrap_or_default();
        let gate_max = self.limits.listeners.get(name).copied().unwrap_or_default().connections_max;
        let total = self.of_group(*group);
        let full = gate_max <= of_gate || (!*protected && self.limits.total_max <= total);
        if full {
            return Entry::Full;
        }
        let of_ip = self.per_ip.get(&(*group, ip)).copied().unwrap_or_default();
        let ip_max = self.limits.per_ip_overrides.get(&ip).unwrap_or(&self.limits.per_ip_max);
        if *ip_max <= of_ip {
            return Entry::Refused;
        }
        self.per_ip.insert((*group, ip), of_ip + 1);
        if let Some(count) = self.per_gate.get_mut(gate) {
            *count += 1;
        }
        let excess = (total + 1).saturating_sub(self.limits.total_max);
        self.connections.insert(id, Counted { gate, ip });
        Entry::Open { excess }
    }

    /// Removes a connection from the counts.
    pub(crate) fn leave(&mut self, id: u64) {
        let Some(Counted { gate, ip }) = self.connections.remove(&id) else { return };
        if let Some(count) = self.per_gate.get_mut(gate) {
            assert!(0 < *count, "a listener's connection count underflowed");
            *count -= 1;
        }
        let Some(group) = self.gates.get(gate).map(|gate| gate.group) else { return };
        if let Some(count) = self.per_ip.get_mut(&(group, ip)) {
            *count -= 1;
            if *count == 0 {
                self.per_ip.remove(&(group, ip));
            }
        }
    }

    /// Number of connections above the limit, by group.
    pub(crate) fn excess(&self) -> Vec<(u8, usize)> {
        let mut groups: Vec<u8> = self.gates.iter().map(|gate| gate.group).collect();
        groups.sort_unstable();
        groups.dedup();
        let over = |group| (group, self.of_group(group).saturating_sub(self.limits.total_max));
        groups.into_iter().map(over).filter(|(_, excess)| 0 < *excess).collect()
    }

    /// Whether a connection may be closed to make room in this group. Connections of a protected listener may not.
    pub(crate) fn may_go(&self, id: u64, group: u8) -> bool {
        let gate = self.connections.get(&id).and_then(|counted| self.gates.get(counted.gate));
        gate.is_some_and(|gate| gate.group == group && !gate.protected)
    }

    fn of_group(&self, group: u8) -> usize {
        let of = self.gates.iter().zip(&self.per_gate).filter(|(gate, _)| gate.group == group);
        of.map(|(_, count)| count).sum()
    }
}

/// A rate limiter over a window. A burst may use the allowance of a full window; further connections are admitted at
/// the rate. Kafka's sampled average has the same effect.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    /// The time by which all connections so far would have been admitted at exactly the rate.
    level: Duration,
}

impl Pace {
    fn arrived(&mut self, rate_max: u32, window: Duration, now: Duration) -> Duration {
        if NO_RATE <= rate_max {
            self.level = Duration::ZERO;
            return Duration::ZERO;
        }
        // Kafka throttles for at most one sample of one second, so a rate of zero acts like one connection per second.
        let each = Duration::from_secs(1) / rate_max.max(1);
        self.level = self.level.max(now) + each;
        // Cap the backlog, so that after a limit is raised, connections do not wait for the excess over the old limit.
        self.level = self.level.min(now + window + PAUSE_MAX);
        self.level.saturating_sub(now + window).min(PAUSE_MAX)
    }
}

/// Maximum number of IP addresses whose rates are tracked; beyond that, those without recent connections are removed.
const PACES_MAX: usize = 10_000;

/// The maximum time for which the rate limits delay one connection.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(name: &str, group: u8, protected: bool) -> Gate {
        Gate { name: name.to_owned(), group, protected }
    }

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    /// A client listener, an inter-broker listener, and a controller listener in a separate group.
    fn quota(change: impl FnOnce(&mut ConnectionLimits)) -> Quota {
        let mut limits = ConnectionLimits::default();
        change(&mut limits);
        Quota::new(limits, vec![gate("A", 0, false), gate("B", 0, true), gate("C", 1, false)])
    }

    const OPEN: Entry = Entry::Open { excess: 0 };

    #[test]
    fn brokers_get_through_when_clients_have_used_up_the_limit() {
        let mut quota = quota(|limits| limits.total_max = 2);
        assert_eq!((quota.enter(1, 0, ip(1)), quota.enter(2, 0, ip(1))), (OPEN, OPEN));
        assert_eq!(quota.enter(3, 0, ip(1)), Entry::Full);
        assert_eq!(quota.enter(4, 1, ip(1)), Entry::Open { excess: 1 });
        assert_eq!([1, 2, 4].map(|id| quota.may_go(id, 0)), [true, true, false]);
        assert_eq!(quota.excess(), [(0, 1)]);
        assert_eq!(quota.enter(5, 2, ip(1)), OPEN, "the controller listener is counted separately");
        quota.leave(1);
        quota.leave(1);
        assert_eq!((quota.count(), quota.excess()), (3, vec![]));
        assert_eq!(quota.enter(6, 0, ip(1)), Entry::Full);
        quota.set_limits(ConnectionLimits::default());
        assert_eq!(quota.enter(6, 0, ip(1)), OPEN);
    }

    #[test]
    fn a_listener_has_a_limit_of_its_own() {
        let own = ListenerLimits { connections_max: 1, ..ListenerLimits::default() };
        let mut quota = quota(|limits| limits.listeners = [("B".to_owned(), own)].into());
        assert_eq!((quota.enter(1, 1, ip(1)), quota.enter(2, 1, ip(2))), (OPEN, Entry::Full));
        assert_eq!(quota.enter(2, 0, ip(2)), OPEN);
        quota.leave(1);
        assert_eq!(quota.enter(3, 1, ip(1)), OPEN);
    }

    #[test]
    fn an_address_has_its_share_over_all_listeners() {
        let mut quota = quota(|limits| {
            limits.per_ip_max = 1;
            limits.per_ip_overrides = [(ip(9), 0), (ip(2), 2)].into();
        });
        assert_eq!((quota.enter(1, 0, ip(1)), quota.enter(2, 1, ip(1))), (OPEN, Entry::Refused));
        assert_eq!((quota.enter(3, 0, ip(2)), quota.enter(4, 0, ip(2))), (OPEN, OPEN));
        assert_eq!(quota.enter(5, 0, ip(9)), Entry::Refused);
        quota.leave(1);
        assert_eq!(quota.enter(6, 1, ip(1)), OPEN);
    }

    #[test]
    fn an_address_that_is_refused_leaves_nothing_behind() {
        let mut quota = quota(|limits| limits.per_ip_max = 0);
        for last in 1..100 {
            assert_eq!(quota.enter(last.into(), 0, ip(last)), Entry::Refused);
        }
        assert!(quota.per_ip.is_empty());
    }

    #[test]
    fn new_connections_come_in_a_burst_and_then_at_the_rate() {
        let mut quota = quota(|limits| limits.rate_max = 5);
        let at = Duration::from_millis;
        let burst: Vec<_> = (0..50).map(|_| quota.pause(0, at(1000))).collect();
        assert_eq!(burst, [Duration::ZERO; 50]);
        assert_eq!(quota.pause(0, at(1000)), at(200));
        assert_eq!(quota.pause(0, at(1200)), at(200));
        assert_eq!(
            quota.pause(1, at(1200)),
            Duration::ZERO,
            "inter-broker connections are not throttled"
        );
        assert_eq!(quota.pause(0, at(1200)), at(600));
        assert_eq!(quota.pause(2, at(1200)), Duration::ZERO, "another group");
        assert_eq!(quota.pause(0, at(12_000)), Duration::ZERO);
        quota.set_limits(ConnectionLimits::default());
        assert_eq!(quota.pause(0, at(12_000)), Duration::ZERO);
    }

    #[test]
    fn a_listener_has_a_rate_of_its_own() {
        let own = ListenerLimits { rate_max: 0, ..ListenerLimits::default() };
        let mut quota = quota(|limits| {
            limits.listeners = [("B".to_owned(), own)].into();
            limits.rate_window = Duration::from_secs(1);
        });
        let now = Duration::from_secs(7);
        let waits = [(); 3].map(|()| quota.pause(1, now));
        assert_eq!(waits, [0, 1, 1].map(Duration::from_secs));
        assert_eq!(quota.pause(0, now), Duration::ZERO);
    }

    #[test]
    fn an_address_that_comes_too_often_is_turned_away() {
        let mut quota = quota(|limits| {
            limits.ip_rates = [(ip(1), 1)].into();
            limits.ip_rate_default = Some(1000);
            limits.rate_window = Duration::from_secs(2);
        });
        let at = Duration::from_millis;
        let come = [(); 4].map(|()| quota.arrived(0, ip(1), at(5000)));
        let (on, away) = (Arrival::After(at(0)), Arrival::Closed(at(1000)));
        assert_eq!(come, [on, on, away, away]);
        assert_eq!(quota.arrived(0, ip(2), at(5000)), on, "another address");
        // Rejected connections are not counted.
        assert_eq!(quota.arrived(0, ip(1), at(6000)), on);
        assert_eq!(quota.arrived(0, ip(1), at(6000)), away);
    }
}
