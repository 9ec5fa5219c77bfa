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
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::Allowance;
use ottla_metadata_service::quorum::MutationQuota;
use ottla_metrics::WindowedStats;
use ottla_net::WorkerShards;
use ottla_partitions::quota_window;
use ottla_protocol::ApiKey;
use ottla_quota::{ClientRate, Quota, QuotaKind, QuotaTable, TokenBucket, Window};
use ottla_telemetry::QuotaUsage;
use ottla_types::MonoTime;
use parking_lot::Mutex;

use crate::request::{ListenerKind, RequestContext};

/// The quota limits and their usage.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    limits: ArcSwap<QuotaLimits>,
    usage: DashMap<QuotaKey, Arc<QuotaSensor>>,
    /// When idle entries were last removed.
    last_eviction: AtomicU64,
    /// Request time that is exempt from quotas, such as that of inter-broker requests.
    exempt: WorkerShards<Mutex<ClientRate>>,
}

/// The quotas in the metadata.
#[derive(Debug, Default)]
struct QuotaLimits {
    clients: QuotaTable,
    /// `connection_creation_rate` by IP address; the key `None` holds the default.
    addresses: HashMap<Option<IpAddr>, u32>,
}

/// Quota type, user and client id. Clients with the same key share the quota.
type QuotaKey = (QuotaKind, Box<str>, Box<str>);

/// The usage of one quota by the clients that share it.
#[derive(Debug, Default)]
struct QuotaSensor {
    meter: Mutex<UsageMeter>,
    /// Recent throttle times, in milliseconds.
    throttled: WindowedStats,
}

impl QuotaSensor {
    /// Records a throttle time, unless it is zero.
    fn record_throttle_time(&self, throttle: Duration, now: MonoTime) {
        if !throttle.is_zero() {
            self.throttled.record(since_start(now), throttle.as_secs_f64() * 1e3);
        }
    }
}

#[derive(Debug, Default)]
struct UsageMeter {
    rate: ClientRate,
    bucket: TokenBucket,
    last_used: MonoTime,
}

/// Maximum number of usage entries. Beyond it, a new entry evicts idle ones.
const MAX_USAGE_ENTRIES: usize = 10_000;
/// How long an idle entry is still reported in metrics.
const IDLE_ENTRY_RETENTION: Duration = Duration::from_secs(3_600);

impl Quotas {
    /// Loads the quotas from the metadata.
    pub(crate) fn apply(&self, image: &ClusterImage) {
        let mut limits = QuotaLimits::default();
        for (entity, values) in image.quotas() {
            let part = |kind: &str| entity.0.get(kind).map(Option::as_deref);
            if let Some(address) = part("ip") {
                let address = address.map(str::parse::<IpAddr>).transpose();
                let address = address.map(|address| address.map(|address| address.to_canonical()));
                let rate = values.get("connection_creation_rate");
                if let (Ok(address), Some(rate)) = (address, rate) {
                    limits.addresses.insert(address, saturating_u32(*rate));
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
    pub(crate) fn connection_rate_limits(&self) -> (HashMap<IpAddr, u32>, Option<u32>) {
        let limits = self.limits.load();
        let by_address = limits.addresses.iter().filter_map(|(ip, rate)| Some(((*ip)?, *rate)));
        (by_address.collect(), limits.addresses.get(&None).copied())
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
        let Some(quota) = limits.clients.find(kind, ctx.user(), ctx.client_id_or_empty()) else {
            return Duration::ZERO;
        };
        let window = quota_window(&config.clients);
        let usage = self.get_or_create_sensor(kind, &quota, now);
        let mut meter = usage.meter.lock();
        meter.rate.record(amount, &window, now);
        let throttle = meter.rate.throttle_time(quota.limit, &window, now);
        let throttle =
            if kind == QuotaKind::Request { throttle.min(window.sample_length) } else { throttle };
        usage.record_throttle_time(throttle, now);
        throttle
    }

    /// Returns whether a consumer may receive `bytes` of records now, and its throttle time.
    pub(crate) fn try_charge_fetch(
        &self,
        bytes: usize,
        ctx: &RequestContext,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> (bool, Duration) {
        let limits = self.limits.load();
        let kind = QuotaKind::Fetch;
        let Some(quota) = limits.clients.find(kind, ctx.user(), ctx.client_id_or_empty()) else {
            return (true, Duration::ZERO);
        };

        let window = quota_window(&config.clients);
        let usage = self.get_or_create_sensor(kind, &quota, now);
        let mut meter = usage.meter.lock();
        let was_idle = meter.rate.rate(&window, now) <= 0.0;
        meter.rate.record(bytes as f64, &window, now);
        let throttle = meter.rate.throttle_time(quota.limit, &window, now);

        // Always send to a consumer with no recent usage, and throttle it afterwards. Otherwise it could never read a
        // batch that is larger than its whole quota.
        let may_send = throttle.is_zero() || was_idle;
        if !may_send {
            // The bytes are not sent, so refund them; they are charged when the client fetches again.
            meter.rate.record(-(bytes as f64), &window, now);
        }

        usage.record_throttle_time(throttle, now);
        (may_send, throttle)
    }

    /// Whether any client quota is set.
    pub(crate) fn has_client_quotas(&self) -> bool {
        !self.limits.load().clients.is_empty()
    }

    /// Charges a share group member for acquired records, which are sent regardless of the quota. Returns the throttle
    /// time.
    pub(crate) fn charge_share_fetch(
        &self,
        bytes: usize,
        ctx: &RequestContext,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Duration {
        self.charge(QuotaKind::Fetch, ctx, bytes as f64, config, now)
    }

    /// Charges a client for a request's processing time, and for the bytes of a Produce request. Returns the throttle
    /// time. Requests that are `exempt`, or get no response with a throttle time, are not charged for their time.
    pub(crate) fn charge_request(
        &self,
        ctx: &RequestContext,
        processing_time: Duration,
        exempt: bool,
        has_throttle_field: bool,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Duration {
        // Requests on a controller listener are not charged; a forwarded one is charged by the broker that sent it.
        if ctx.kind == ListenerKind::Controller {
            return Duration::ZERO;
        }
        let percent = processing_time.as_secs_f64() * 100.0;
        if exempt || !has_throttle_field {
            self.exempt.local().lock().record(percent, &quota_window(&config.clients), now);
        }
        let produce_throttle = match ctx.api {
            ApiKey::Produce => self.charge(QuotaKind::Produce, ctx, ctx.bytes as f64, config, now),
            _ => Duration::ZERO,
        };
        match exempt || !has_throttle_field {
            true => produce_throttle,
            false => {
                produce_throttle.max(self.charge(QuotaKind::Request, ctx, percent, config, now))
            }
        }
    }

    /// Maximum number of bytes that a consumer's quota allows in one response, regardless of earlier usage.
    pub(crate) fn max_fetch_bytes(
        &self,
        ctx: &RequestContext,
        config: &QuotaConfig,
    ) -> Option<usize> {
        let limits = self.limits.load();
        let quota = limits.clients.find(QuotaKind::Fetch, ctx.user(), ctx.client_id_or_empty())?;
        let QuotaWindow { samples, sample_length } = config.clients;
        let window_secs = f64::from(samples.saturating_sub(1)) * sample_length.as_secs_f64();
        Some(usize::try_from(saturating_u64(quota.limit * window_secs)).unwrap_or(usize::MAX))
    }

    /// The client's controller mutation quota, if it has one. Requests older than version `strict_since` are throttled
    /// instead of rejected.
    pub(crate) fn mutation_quota(
        &self,
        ctx: &RequestContext,
        strict_since: i16,
        config: &QuotaConfig,
        now: MonoTime,
    ) -> Option<Arc<ClientMutationQuota>> {
        let kind = QuotaKind::ControllerMutation;
        let limits = self.limits.load();
        let quota = limits.clients.find(kind, ctx.user(), ctx.client_id_or_empty())?;
        Some(Arc::new(ClientMutationQuota {
            sensor: self.get_or_create_sensor(kind, &quota, now),
            limit: quota.limit,
            window: quota_window(&config.controller),
            strict: strict_since <= ctx.version,
            throttled_until: AtomicU64::default(),
        }))
    }

    fn get_or_create_sensor(
        &self,
        kind: QuotaKind,
        quota: &Quota<'_>,
        now: MonoTime,
    ) -> Arc<QuotaSensor> {
        let key = (kind, Box::from(quota.user), Box::from(quota.client_id));
        let existing = self.usage.get(&key).map(|sensor| sensor.clone());
        let sensor = existing.unwrap_or_else(|| {
            // Clients choose their own client ids, so the number of entries is capped; beyond the cap, a new client's
            // usage is not tracked.
            match self.usage.len() >= MAX_USAGE_ENTRIES && !self.try_evict_idle(now) {
                true => Arc::default(),
                false => self.usage.entry(key).or_default().clone(),
            }
        });
        sensor.meter.lock().last_used = now;
        sensor
    }

    /// Removes entries that have been idle for a minute, and returns whether the table now has space. Runs at most once
    /// per second; other calls return false.
    fn try_evict_idle(&self, now: MonoTime) -> bool {
        let last = self.last_eviction.load(Relaxed);
        if now.since(MonoTime::from_nanos(last)) < Duration::from_secs(1) {
            return false;
        }
        self.last_eviction.store(now.as_nanos(), Relaxed);
        self.remove_idle(Duration::from_secs(60), now);
        self.usage.len() < MAX_USAGE_ENTRIES
    }

    fn remove_idle(&self, idle: Duration, now: MonoTime) {
        self.usage.retain(|_, usage| now.since(usage.meter.lock().last_used) < idle);
    }

    /// The quotas that were used in the last hour, with their usage.
    pub(crate) fn usage_report(&self, config: &QuotaConfig, now: MonoTime) -> Vec<QuotaUsage> {
        self.remove_idle(IDLE_ENTRY_RETENTION, now);
        let limits = self.limits.load();
        let describe = |key: &QuotaKey, usage: &QuotaSensor| {
            let (kind, user, client_id) = key.clone();
            let limit = limits.clients.limit(kind, &user, &client_id)?;
            let window = quota_window(match kind {
                QuotaKind::ControllerMutation => &config.controller,
                _ => &config.clients,
            });

            let mut meter = usage.meter.lock();
            let rate = meter.rate.rate(&window, now);
            let tokens = meter.bucket.tokens(limit, &window, now);
            let throttled_ms = usage.throttled.read(since_start(now)).map_or(0.0, |(mean, _)| mean);
            Some(QuotaUsage { kind, user, client_id, limit, rate, tokens, throttled_ms })
        };

        let mut usage_report: Vec<QuotaUsage> =
            self.usage.iter().filter_map(|entry| describe(entry.key(), entry.value())).collect();
        usage_report.sort_by(|one, other| one.key().cmp(&other.key()));
        usage_report
    }

    /// Time spent on exempt requests, as a percentage of one thread.
    pub(crate) fn exempt_rate(&self, config: &QuotaConfig, now: MonoTime) -> f64 {
        let window = quota_window(&config.clients);
        self.exempt.iter().map(|shard| shard.lock().rate(&window, now)).sum()
    }
}

/// A client's controller mutation quota, which limits partition creation and deletion.
#[derive(Debug)]
pub(crate) struct ClientMutationQuota {
    sensor: Arc<QuotaSensor>,
    limit: f64,
    window: Window,
    strict: bool,
    /// When the client's throttling ends.
    throttled_until: AtomicU64,
}

impl MutationQuota for ClientMutationQuota {
    fn allowance(&self, now: MonoTime) -> Allowance {
        let left = self.sensor.meter.lock().bucket.tokens(self.limit, &self.window, now);
        Allowance { left, taken: 0, strict: self.strict, refused: false }
    }

    fn charge(&self, allowance: &Allowance, now: MonoTime) {
        let mut meter = self.sensor.meter.lock();
        let taken = allowance.taken as f64;
        meter.bucket.take(taken, self.limit, &self.window, now);
        meter.rate.record(taken, &self.window, now);
        let throttle = meter.bucket.throttle_time(self.limit, &self.window, now);
        drop(meter);
        // With a strict quota, the client is throttled only if part of its request was rejected.
        if !throttle.is_zero() && (allowance.refused || !self.strict) {
            self.sensor.record_throttle_time(throttle, now);
            self.throttled_until.store(now.after(throttle).as_nanos(), Relaxed);
        }
    }
}

impl ClientMutationQuota {
    /// The remaining throttle time.
    pub(crate) fn throttle_time(&self, now: MonoTime) -> Duration {
        MonoTime::from_nanos(self.throttled_until.load(Relaxed)).since(now)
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
fn saturating_u64(value: f64) -> u64 {
    value as u64
}

fn saturating_u32(rate: f64) -> u32 {
    u32::try_from(saturating_u64(rate)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_entries_are_capped_despite_many_client_ids() {
        let (quotas, config) = (Quotas::default(), Window::default());
        let at = MonoTime::from_millis;
        let record_usage = |name: usize, now| {
            let name = name.to_string();
            let quota = Quota { user: "", client_id: &name, limit: 1.0 };
            quotas
                .get_or_create_sensor(QuotaKind::Produce, &quota, now)
                .meter
                .lock()
                .rate
                .record(9.0, &config, now);
        };
        (0..MAX_USAGE_ENTRIES + 100).for_each(|name| record_usage(name, at(5_000)));
        assert_eq!(quotas.usage.len(), MAX_USAGE_ENTRIES);
        // An active client keeps its entry; idle entries are evicted.
        record_usage(7, at(50_000));
        record_usage(MAX_USAGE_ENTRIES + 1, at(66_000));
        assert_eq!(quotas.usage.len(), 2);
    }
}
