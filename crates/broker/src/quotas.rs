//! Client quotas: tracks recent usage and computes throttle times.
//!
//! The rules are in the `quota` crate; this file holds their state. If no quotas are set, a request costs one lookup in
//! an empty table.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use dashmap::DashMap;
use ottla_config::{QuotaConfig, QuotaWindow};
use ottla_controller::quorum::MutationQuota;
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::Allowance;
use ottla_metrics::Recent;
use ottla_partitions::window;
use ottla_protocol::ApiKey;
use ottla_quota::{ClientRate, Quota, QuotaKind, QuotaTable, TokenBucket, Window};
use ottla_telemetry::QuotaUse;
use ottla_types::MonoTime;
use parking_lot::Mutex;

use crate::request::{ListenerKind, RequestContext};

/// The quota limits and their usage.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    limits: ArcSwap<Limits>,
    used: DashMap<Sharers, Arc<Used>>,
    /// When idle entries were last removed.
    cleared: AtomicU64,
    /// Request time that is exempt from quotas, such as that of inter-broker requests.
    exempt: Mutex<ClientRate>,
}

/// The quotas in the metadata.
#[derive(Debug, Default)]
struct Limits {
    clients: QuotaTable,
    /// `connection_creation_rate` by IP address; the key `None` holds the default.
    addresses: HashMap<Option<IpAddr>, u32>,
}

/// Quota type, user and client id. Clients with the same key share the quota.
type Sharers = (QuotaKind, Box<str>, Box<str>);

/// The usage of one quota by the clients that share it.
#[derive(Debug, Default)]
struct Used {
    meter: Mutex<Meter>,
    /// Recent throttle times, in milliseconds.
    throttled: Recent,
}

impl Used {
    /// Records a throttle time, unless it is zero.
    fn throttled(&self, wait: Duration, now: MonoTime) {
        if !wait.is_zero() {
            self.throttled.record(since_start(now), wait.as_secs_f64() * 1e3);
        }
    }
}

#[derive(Debug, Default)]
struct Meter {
    rate: ClientRate,
    bucket: TokenBucket,
    last: MonoTime,
}

/// Maximum number of usage entries. Beyond it, a new entry evicts idle ones.
const SHARERS_MAX: usize = 10_000;
/// How long an idle entry is still reported in metrics.
const SHOWN_FOR: Duration = Duration::from_secs(3_600);

impl Quotas {
    /// Loads the quotas from the metadata.
    pub(crate) fn apply(&self, image: &ClusterImage) {
        let mut limits = Limits::default();
        for (entity, values) in image.quotas() {
            let part = |kind: &str| entity.0.get(kind).map(Option::as_deref);
            if let Some(address) = part("ip") {
                let address = address.map(str::parse::<IpAddr>).transpose();
                let address = address.map(|address| address.map(|address| address.to_canonical()));
                let rate = values.get("connection_creation_rate");
                if let (Ok(address), Some(rate)) = (address, rate) {
                    limits.addresses.insert(address, whole(*rate));
                }
                continue;
            }
            for kind in QuotaKind::ALL {
                if let Some(limit) = values.get(kind.key()) {
                    limits.clients.set(kind, part("user"), part("client-id"), *limit);
                }
            }
        }
        self.limits.store(Arc::new(limits));
    }

    /// The connection creation rate limits per IP address, and the default for other addresses.
    pub(crate) fn of_addresses(&self) -> (HashMap<IpAddr, u32>, Option<u32>) {
        let limits = self.limits.load();
        let named = limits.addresses.iter().filter_map(|(ip, rate)| Some(((*ip)?, *rate)));
        (named.collect(), limits.addresses.get(&None).copied())
    }

    /// Charges `amount` to a client's quota and returns the throttle time.
    fn charge(
        &self,
        kind: QuotaKind,
        ctx: &RequestContext,
        amount: f64,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Duration {
        let limits = self.limits.load();
        let Some(quota) = limits.clients.find(kind, ctx.user(), ctx.client()) else {
            return Duration::ZERO;
        };
        let (window, used) = (window(&config.clients), self.used(kind, &quota, now));
        let mut meter = used.meter.lock();
        meter.rate.record(amount, &window, now);
        let wait = meter.rate.throttle_time(quota.limit, &window, now);
        let wait = if kind == QuotaKind::Request { wait.min(window.sample_length) } else { wait };
        used.throttled(wait, now);
        wait
    }

    /// Returns whether a consumer may receive `bytes` of records now, and its throttle time.
    pub(crate) fn may_have(
        &self,
        bytes: usize,
        ctx: &RequestContext,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> (bool, Duration) {
        let limits = self.limits.load();
        let kind = QuotaKind::Fetch;
        let Some(quota) = limits.clients.find(kind, ctx.user(), ctx.client()) else {
            return (true, Duration::ZERO);
        };
        let (window, used) = (window(&config.clients), self.used(kind, &quota, now));
        let mut meter = used.meter.lock();
        let had_nothing = meter.rate.rate(&window, now) <= 0.0;
        meter.rate.record(bytes as f64, &window, now);
        let wait = meter.rate.throttle_time(quota.limit, &window, now);
        // A batch that alone exceeds the quota could never be read, so it is sent if the consumer has no recent usage.
        // The consumer is throttled afterwards.
        let sends = wait.is_zero() || had_nothing;
        if !sends {
            // The bytes are not sent, so refund them; they are charged when the client fetches again.
            meter.rate.record(-(bytes as f64), &window, now);
        }
        used.throttled(wait, now);
        (sends, wait)
    }

    /// Whether any client quota is set.
    pub(crate) fn are_there(&self) -> bool {
        !self.limits.load().clients.is_empty()
    }

    /// Charges a share group member for acquired records, which are sent regardless of the quota. Returns the throttle
    /// time.
    pub(crate) fn delivered(
        &self,
        bytes: usize,
        ctx: &RequestContext,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Duration {
        self.charge(QuotaKind::Fetch, ctx, bytes as f64, config, now)
    }

    /// Charges a client for a request's processing time, and for the bytes of a Produce request. Returns the throttle
    /// time. Requests that are `exempt` or have no response are not charged for their time.
    pub(crate) fn settle(
        &self,
        ctx: &RequestContext,
        work: Duration,
        exempt: bool,
        answered: bool,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Duration {
        // The forwarding broker charges the client.
        if ctx.kind == ListenerKind::Controller {
            return Duration::ZERO;
        }
        let percent = work.as_secs_f64() * 100.0;
        if exempt || !answered {
            self.exempt.lock().record(percent, &window(&config.clients), now);
        }
        let sent = match ctx.api {
            ApiKey::Produce => self.charge(QuotaKind::Produce, ctx, ctx.bytes as f64, config, now),
            _ => Duration::ZERO,
        };
        match exempt || !answered {
            true => sent,
            false => sent.max(self.charge(QuotaKind::Request, ctx, percent, config, now)),
        }
    }

    /// Maximum number of bytes that a consumer's quota allows in one response, regardless of earlier usage.
    pub(crate) fn fetch_max(&self, ctx: &RequestContext, config: &QuotaConfig) -> Option<usize> {
        let limits = self.limits.load();
        let quota = limits.clients.find(QuotaKind::Fetch, ctx.user(), ctx.client())?;
        let QuotaWindow { samples, sample_length } = config.clients;
        let whole = f64::from(samples.saturating_sub(1)) * sample_length.as_secs_f64();
        Some(usize::try_from(whole_number(quota.limit * whole)).unwrap_or(usize::MAX))
    }

    /// The client's controller mutation quota, if it has one. Requests older than version `strict_since` are throttled
    /// instead of rejected.
    pub(crate) fn mutations(
        &self,
        ctx: &RequestContext,
        strict_since: i16,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Option<Arc<Mutations>> {
        let kind = QuotaKind::ControllerMutation;
        let limits = self.limits.load();
        let quota = limits.clients.find(kind, ctx.user(), ctx.client())?;
        Some(Arc::new(Mutations {
            used: self.used(kind, &quota, now),
            limit: quota.limit,
            window: window(&config.controller),
            strict: strict_since <= ctx.version,
            until: AtomicU64::default(),
        }))
    }

    fn used(&self, kind: QuotaKind, quota: &Quota<'_>, now: MonoTime) -> Arc<Used> {
        let sharers = (kind, Box::from(quota.user), Box::from(quota.client_id));
        let known = self.used.get(&sharers).map(|used| used.clone());
        let used = known.unwrap_or_else(|| {
            // Clients choose their own client ids, so the number of entries is capped; beyond the cap, a new client's
            // usage is not tracked.
            match SHARERS_MAX <= self.used.len() && !self.make_room(now) {
                true => Arc::default(),
                false => self.used.entry(sharers).or_default().clone(),
            }
        });
        used.meter.lock().last = now;
        used
    }

    /// Removes entries that have been idle for a minute, at most once per second. Returns false if the table is still
    /// full.
    fn make_room(&self, now: MonoTime) -> bool {
        let last = self.cleared.load(Relaxed);
        if now.since(MonoTime::from_nanos(last)) < Duration::from_secs(1) {
            return false;
        }
        self.cleared.store(now.as_nanos(), Relaxed);
        self.forget(Duration::from_secs(60), now);
        self.used.len() < SHARERS_MAX
    }

    fn forget(&self, idle: Duration, now: MonoTime) {
        self.used.retain(|_, used| now.since(used.meter.lock().last) < idle);
    }

    /// The quotas that were used in the last hour, with their usage.
    pub(crate) fn uses(&self, config: &QuotaConfig, now: MonoTime) -> Vec<QuotaUse> {
        self.forget(SHOWN_FOR, now);
        let limits = self.limits.load();
        let of = |sharers: &Sharers, used: &Used| {
            let (kind, user, client_id) = sharers.clone();
            let limit = limits.clients.limit(kind, &user, &client_id)?;
            let window = window(match kind {
                QuotaKind::ControllerMutation => &config.controller,
                _ => &config.clients,
            });
            let mut meter = used.meter.lock();
            let (rate, tokens) =
                (meter.rate.rate(&window, now), meter.bucket.tokens(limit, &window, now));
            let throttled_ms = used.throttled.read(since_start(now)).map_or(0.0, |(mean, _)| mean);
            Some(QuotaUse { kind, user, client_id, limit, rate, tokens, throttled_ms })
        };
        let mut uses: Vec<QuotaUse> =
            self.used.iter().filter_map(|entry| of(entry.key(), entry.value())).collect();
        uses.sort_by(|one, other| one.sharers().cmp(&other.sharers()));
        uses
    }

    /// Time spent on exempt requests, as a percentage of one thread.
    pub(crate) fn exempt_rate(&self, config: &QuotaConfig, now: MonoTime) -> f64 {
        self.exempt.lock().rate(&window(&config.clients), now)
    }
}

/// A client's controller mutation quota, which limits partition creation and deletion.
#[derive(Debug)]
pub(crate) struct Mutations {
    used: Arc<Used>,
    limit: f64,
    window: Window,
    strict: bool,
    /// When the client's throttling ends.
    until: AtomicU64,
}

impl MutationQuota for Mutations {
    fn allowance(&self, now: MonoTime) -> Allowance {
        let left = self.used.meter.lock().bucket.tokens(self.limit, &self.window, now);
        Allowance { left, taken: 0, strict: self.strict, refused: false }
    }

    fn used(&self, allowance: &Allowance, now: MonoTime) {
        let mut meter = self.used.meter.lock();
        let taken = allowance.taken as f64;
        meter.bucket.take(taken, self.limit, &self.window, now);
        meter.rate.record(taken, &self.window, now);
        let wait = meter.bucket.throttle_time(self.limit, &self.window, now);
        drop(meter);
        // In newer versions, the client is throttled only if part of its request was rejected.
        if !wait.is_zero() && (allowance.refused || !self.strict) {
            self.used.throttled(wait, now);
            self.until.store(now.after(wait).as_nanos(), Relaxed);
        }
    }
}

impl Mutations {
    /// The remaining throttle time.
    pub(crate) fn throttle_time(&self, now: MonoTime) -> Duration {
        MonoTime::from_nanos(self.until.load(Relaxed)).since(now)
    }
}

fn since_start(now: MonoTime) -> Duration {
    Duration::from_nanos(now.as_nanos())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "limits are positive, and the cast saturates"
)]
fn whole_number(value: f64) -> u64 {
    value as u64
}

fn whole(rate: f64) -> u32 {
    u32::try_from(whole_number(rate)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_fill_the_memory_with_names() {
        let (quotas, config) = (Quotas::default(), Window::default());
        let at = MonoTime::from_millis;
        let come = |name: usize, now| {
            let name = name.to_string();
            let quota = Quota { user: "", client_id: &name, limit: 1.0 };
            quotas
                .used(QuotaKind::Produce, &quota, now)
                .meter
                .lock()
                .rate
                .record(9.0, &config, now);
        };
        (0..SHARERS_MAX + 100).for_each(|name| come(name, at(5_000)));
        assert_eq!(quotas.used.len(), SHARERS_MAX);
        // An active client keeps its entry; idle entries are evicted.
        come(7, at(50_000));
        come(SHARERS_MAX + 1, at(66_000));
        assert_eq!(quotas.used.len(), 2);
    }
}
