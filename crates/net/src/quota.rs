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
    /// The `connection_creation_rate` for IP addresses that are not in `ip_rates`; `None` means no limit.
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
        Self { connections_max: usize::MAX, rate_max: UNLIMITED_RATE }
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
            rate_max: UNLIMITED_RATE,
            listeners: HashMap::new(),
            rate_window: Duration::from_secs(10),
        }
    }
}

/// Kafka's default, `Integer.MAX_VALUE`, means no limit.
const UNLIMITED_RATE: u32 = i32::MAX.unsigned_abs();

/// The properties of a listener that the limits depend on.
#[derive(Clone, Debug)]
pub(crate) struct ListenerInfo {
    pub(crate) name: String,
    /// Listeners in the same group share `total_max`, `rate_max` and the per-IP limits.
    pub(crate) group: u8,
    /// Whether the listener is exempt from `total_max` and `rate_max`.
    pub(crate) protected: bool,
}

/// A connection that counts towards the limits.
#[derive(Debug)]
struct CountedConnection {
    listener: usize,
    ip: IpAddr,
}

/// The result of checking a new connection against the connection creation rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RateDecision {
    /// Serve the connection after this delay.
    Accept(Duration),
    /// The IP address has exceeded its rate; close the connection after this delay.
    Reject(Duration),
}

/// The result of checking a new connection against the connection count limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountDecision {
    /// The connection is admitted and counted; `excess` other connections must be closed to make room.
    Admitted { excess: usize },
    /// The IP address has too many connections.
    Rejected,
    /// There are too many connections; retry when one has closed.
    Full,
}

/// Tracks a server's connection counts and connection creation rates.
#[derive(Debug)]
pub(crate) struct ConnectionQuotas {
    limits: ConnectionLimits,
    listeners: Vec<ListenerInfo>,
    connections: HashMap<u64, CountedConnection>,
    per_listener: Vec<usize>,
    per_ip: HashMap<(u8, IpAddr), usize>,
    listener_rates: Vec<RateLimiter>,
    group_rates: HashMap<u8, RateLimiter>,
    /// Rate limiters of the rate-limited IP addresses that have connected recently.
    ip_rates: HashMap<IpAddr, RateLimiter>,
}

impl ConnectionQuotas {
    pub(crate) fn new(limits: ConnectionLimits, listeners: Vec<ListenerInfo>) -> Self {
        Self {
            limits,
            connections: HashMap::new(),
            per_listener: vec![0; listeners.len()],
            per_ip: HashMap::new(),
            listener_rates: vec![RateLimiter::default(); listeners.len()],
            group_rates: HashMap::new(),
            ip_rates: HashMap::new(),
            listeners,
        }
    }

    pub(crate) fn set_limits(&mut self, limits: ConnectionLimits) {
        self.limits = limits;
    }

    /// Adds a listener and returns its index. A re-added listener keeps its previous index and group.
    pub(crate) fn add_listener(&mut self, listener: ListenerInfo) -> usize {
        self.listeners.iter().position(|existing| existing.name == listener.name).unwrap_or_else(
            || {
                self.listeners.push(listener);
                self.per_listener.push(0);
                self.listener_rates.push(RateLimiter::default());
                self.listeners.len() - 1
            },
        )
    }

    pub(crate) fn connections_of(&self, listener: usize) -> impl Iterator<Item = u64> {
        self.connections
            .iter()
            .filter(move |(_, counted)| counted.listener == listener)
            .map(|(id, _)| *id)
    }

    #[cfg(test)]
    fn count(&self) -> usize {
        self.connections.len()
    }

    /// Applies the rate limits to a new connection.
    pub(crate) fn check_rate(
        &mut self,
        listener: usize,
        ip: IpAddr,
        now: Duration,
    ) -> RateDecision {
        let ip_delay = self.ip_throttle_time(ip, now);
        if ip_delay.is_zero() {
            RateDecision::Accept(self.throttle_time(listener, now))
        } else {
            RateDecision::Reject(ip_delay)
        }
    }

    /// The throttle time that the per-IP creation rate imposes on a new connection. A throttled connection does not
    /// count towards that rate.
    fn ip_throttle_time(&mut self, ip: IpAddr, now: Duration) -> Duration {
        let Some(rate_max) = self.limits.ip_rates.get(&ip).copied().or(self.limits.ip_rate_default)
        else {
            return Duration::ZERO;
        };
        if self.ip_rates.len() >= TRACKED_IPS_MAX {
            self.ip_rates.retain(|_, limiter| now < limiter.drained_at);
        }
        let limiter = self.ip_rates.entry(ip).or_default();
        let before = *limiter;
        let delay = limiter.record(rate_max, self.limits.rate_window, now);
        if !delay.is_zero() {
            *limiter = before;
        }
        delay
    }

    /// How long a connection must wait for the rate limits of its listener and listener group.
    fn throttle_time(&mut self, listener: usize, now: Duration) -> Duration {
        let Some(ListenerInfo { name, group, protected }) = self.listeners.get(listener) else {
            return Duration::ZERO;
        };
        let window = self.limits.rate_window;
        let listener_rate = self.limits.listeners.get(name).copied().unwrap_or_default().rate_max;
        let listener_delay = self
            .listener_rates
            .get_mut(listener)
            .map(|limiter| limiter.record(listener_rate, window, now));
        // As in Kafka, inter-broker connections count towards the rate, but are not throttled.
        let limiter = self.group_rates.entry(*group).or_default();
        let group_delay = limiter.record(self.limits.rate_max, window, now);
        listener_delay.unwrap_or_default().max(if *protected {
            Duration::ZERO
        } else {
            group_delay
        })
    }

    /// Counts a connection if the limits allow it.
    pub(crate) fn try_admit(&mut self, id: u64, listener: usize, ip: IpAddr) -> CountDecision {
        let Some(ListenerInfo { name, group, protected }) = self.listeners.get(listener) else {
            return CountDecision::Rejected;
        };

        let listener_count = self.per_listener.get(listener).copied().unwrap_or_default();
        let listener_max =
            self.limits.listeners.get(name).copied().unwrap_or_default().connections_max;
        let total = self.connections_in_group(*group);
        let is_full =
            listener_max <= listener_count || (!*protected && self.limits.total_max <= total);
        if is_full {
            return CountDecision::Full;
        }

        let ip_count = self.per_ip.get(&(*group, ip)).copied().unwrap_or_default();
        let ip_max = self.limits.per_ip_overrides.get(&ip).unwrap_or(&self.limits.per_ip_max);
        if *ip_max <= ip_count {
            return CountDecision::Rejected;
        }

        self.per_ip.insert((*group, ip), ip_count + 1);
        if let Some(count) = self.per_listener.get_mut(listener) {
            *count += 1;
        }
        let excess = (total + 1).saturating_sub(self.limits.total_max);
        self.connections.insert(id, CountedConnection { listener, ip });
        CountDecision::Admitted { excess }
    }

    pub(crate) fn release(&mut self, id: u64) {
        let Some(CountedConnection { listener, ip }) = self.connections.remove(&id) else { return };
        if let Some(count) = self.per_listener.get_mut(listener) {
            assert!(*count > 0, "a listener's connection count underflowed");
            *count -= 1;
        }
        let Some(group) = self.listeners.get(listener).map(|listener| listener.group) else {
            return;
        };
        if let Some(count) = self.per_ip.get_mut(&(group, ip)) {
            *count -= 1;
            if *count == 0 {
                self.per_ip.remove(&(group, ip));
            }
        }
    }

    /// Number of connections above the limit, by group.
    pub(crate) fn excess_by_group(&self) -> Vec<(u8, usize)> {
        let mut groups: Vec<u8> = self.listeners.iter().map(|listener| listener.group).collect();
        groups.sort_unstable();
        groups.dedup();
        let excess_of =
            |group| (group, self.connections_in_group(group).saturating_sub(self.limits.total_max));
        groups.into_iter().map(excess_of).filter(|(_, excess)| *excess > 0).collect()
    }

    /// Whether a connection may be closed to make room in this group. Connections of a protected listener may not.
    pub(crate) fn is_evictable(&self, id: u64, group: u8) -> bool {
        let listener =
            self.connections.get(&id).and_then(|counted| self.listeners.get(counted.listener));
        listener.is_some_and(|listener| listener.group == group && !listener.protected)
    }

    fn connections_in_group(&self, group: u8) -> usize {
        let in_group = self
            .listeners
            .iter()
            .zip(&self.per_listener)
            .filter(|(listener, _)| listener.group == group);
        in_group.map(|(_, count)| count).sum()
    }
}

/// Limits the connection creation rate. It allows a burst of up to `rate_max` times the window, and then throttles to
/// `rate_max` per second. Kafka's sampled rate has the same effect.
#[derive(Clone, Copy, Debug, Default)]
struct RateLimiter {
    /// The limiter is a leaky bucket that drains at `rate_max`; this is the time at which it will be empty.
    drained_at: Duration,
}

impl RateLimiter {
    fn record(&mut self, rate_max: u32, window: Duration, now: Duration) -> Duration {
        if rate_max >= UNLIMITED_RATE {
            self.drained_at = Duration::ZERO;
            return Duration::ZERO;
        }
        // Treat a rate of zero as one per second, because Kafka never delays a connection by more than a second.
        let interval = Duration::from_secs(1) / rate_max.max(1);
        self.drained_at = self.drained_at.max(now) + interval;
        // Cap the bucket's level, so that throttling ends soon after the limit is raised.
        self.drained_at = self.drained_at.min(now + window + THROTTLE_MAX);
        self.drained_at.saturating_sub(now + window).min(THROTTLE_MAX)
    }
}

/// Once this many IP addresses have rate limiters, the limiters of addresses without recent connections are removed.
const TRACKED_IPS_MAX: usize = 10_000;

/// The maximum time for which the rate limits delay one connection.
const THROTTLE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(name: &str, group: u8, protected: bool) -> ListenerInfo {
        ListenerInfo { name: name.to_owned(), group, protected }
    }

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    /// A client listener, an inter-broker listener, and a controller listener in a separate group.
    fn quotas_with_limits(change: impl FnOnce(&mut ConnectionLimits)) -> ConnectionQuotas {
        let mut limits = ConnectionLimits::default();
        change(&mut limits);
        ConnectionQuotas::new(
            limits,
            vec![listener("A", 0, false), listener("B", 0, true), listener("C", 1, false)],
        )
    }

    const ADMITTED: CountDecision = CountDecision::Admitted { excess: 0 };

    #[test]
    fn protected_listener_is_exempt_from_max_connections() {
        let mut quota = quotas_with_limits(|limits| limits.total_max = 2);
        assert_eq!(
            (quota.try_admit(1, 0, ip(1)), quota.try_admit(2, 0, ip(1))),
            (ADMITTED, ADMITTED)
        );
        assert_eq!(quota.try_admit(3, 0, ip(1)), CountDecision::Full);
        assert_eq!(quota.try_admit(4, 1, ip(1)), CountDecision::Admitted { excess: 1 });
        assert_eq!([1, 2, 4].map(|id| quota.is_evictable(id, 0)), [true, true, false]);
        assert_eq!(quota.excess_by_group(), [(0, 1)]);
        assert_eq!(
            quota.try_admit(5, 2, ip(1)),
            ADMITTED,
            "the controller listener is counted separately"
        );
        quota.release(1);
        quota.release(1);
        assert_eq!((quota.count(), quota.excess_by_group()), (3, vec![]));
        assert_eq!(quota.try_admit(6, 0, ip(1)), CountDecision::Full);
        quota.set_limits(ConnectionLimits::default());
        assert_eq!(quota.try_admit(6, 0, ip(1)), ADMITTED);
    }

    #[test]
    fn listener_connection_limit_applies_only_to_that_listener() {
        let listener_limits = ListenerLimits { connections_max: 1, ..ListenerLimits::default() };
        let mut quota = quotas_with_limits(|limits| {
            limits.listeners = [("B".to_owned(), listener_limits)].into()
        });
        assert_eq!(
            (quota.try_admit(1, 1, ip(1)), quota.try_admit(2, 1, ip(2))),
            (ADMITTED, CountDecision::Full)
        );
        assert_eq!(quota.try_admit(2, 0, ip(2)), ADMITTED);
        quota.release(1);
        assert_eq!(quota.try_admit(3, 1, ip(1)), ADMITTED);
    }

    #[test]
    fn per_ip_limit_applies_across_listeners() {
        let mut quota = quotas_with_limits(|limits| {
            limits.per_ip_max = 1;
            limits.per_ip_overrides = [(ip(9), 0), (ip(2), 2)].into();
        });
        assert_eq!(
            (quota.try_admit(1, 0, ip(1)), quota.try_admit(2, 1, ip(1))),
            (ADMITTED, CountDecision::Rejected)
        );
        assert_eq!(
            (quota.try_admit(3, 0, ip(2)), quota.try_admit(4, 0, ip(2))),
            (ADMITTED, ADMITTED)
        );
        assert_eq!(quota.try_admit(5, 0, ip(9)), CountDecision::Rejected);
        quota.release(1);
        assert_eq!(quota.try_admit(6, 1, ip(1)), ADMITTED);
    }

    #[test]
    fn rejected_ip_leaves_no_entry() {
        let mut quota = quotas_with_limits(|limits| limits.per_ip_max = 0);
        for last in 1..100 {
            assert_eq!(quota.try_admit(last.into(), 0, ip(last)), CountDecision::Rejected);
        }
        assert!(quota.per_ip.is_empty());
    }

    #[test]
    fn creation_rate_allows_a_burst_then_throttles() {
        let mut quota = quotas_with_limits(|limits| limits.rate_max = 5);
        let at = Duration::from_millis;
        let burst: Vec<_> = (0..50).map(|_| quota.throttle_time(0, at(1000))).collect();
        assert_eq!(burst, [Duration::ZERO; 50]);
        assert_eq!(quota.throttle_time(0, at(1000)), at(200));
        assert_eq!(quota.throttle_time(0, at(1200)), at(200));
        assert_eq!(
            quota.throttle_time(1, at(1200)),
            Duration::ZERO,
            "inter-broker connections are not throttled"
        );
        assert_eq!(quota.throttle_time(0, at(1200)), at(600));
        assert_eq!(quota.throttle_time(2, at(1200)), Duration::ZERO, "another group");
        assert_eq!(quota.throttle_time(0, at(12_000)), Duration::ZERO);
        quota.set_limits(ConnectionLimits::default());
        assert_eq!(quota.throttle_time(0, at(12_000)), Duration::ZERO);
    }

    #[test]
    fn listener_creation_rate_applies_only_to_that_listener() {
        let listener_limits = ListenerLimits { rate_max: 0, ..ListenerLimits::default() };
        let mut quota = quotas_with_limits(|limits| {
            limits.listeners = [("B".to_owned(), listener_limits)].into();
            limits.rate_window = Duration::from_secs(1);
        });
        let now = Duration::from_secs(7);
        let waits = [(); 3].map(|()| quota.throttle_time(1, now));
        assert_eq!(waits, [0, 1, 1].map(Duration::from_secs));
        assert_eq!(quota.throttle_time(0, now), Duration::ZERO);
    }

    #[test]
    fn ip_above_its_creation_rate_is_rejected() {
        let mut quota = quotas_with_limits(|limits| {
            limits.ip_rates = [(ip(1), 1)].into();
            limits.ip_rate_default = Some(1000);
            limits.rate_window = Duration::from_secs(2);
        });
        let at = Duration::from_millis;
        let decisions = [(); 4].map(|()| quota.check_rate(0, ip(1), at(5000)));
        let (accept, reject) = (RateDecision::Accept(at(0)), RateDecision::Reject(at(1000)));
        assert_eq!(decisions, [accept, accept, reject, reject]);
        assert_eq!(quota.check_rate(0, ip(2), at(5000)), accept, "another address");
        // Rejected connections are not counted.
        assert_eq!(quota.check_rate(0, ip(1), at(6000)), accept);
        assert_eq!(quota.check_rate(0, ip(1), at(6000)), reject);
    }
}
