// Explains why a group's consumers are stuck. Pure: the views load the evidence.

import { count, distance, duration, plural, quotaValue, ranges, sum } from "./format";
import { href } from "./router";
import type { Connection, Group, GroupEvent, GroupPartition, OpenTransaction, Quota, QuotaUsage } from "./types";

export type Link = [label: string, url: string];

export interface Finding {
  severity: "failed" | "warning" | "note";
  title: string;
  /** The affected resources, or the evidence. */
  detail?: string;
  /** Affected resources that have pages. They come before `detail`. */
  links?: Link[];
  /** What to do; text in backticks is code. */
  advice: string;
  link?: Link;
  symptoms?: Finding[];
}

export interface Evidence {
  nowMs: number;
  group: Group;
  transactions: OpenTransaction[];
  events: GroupEvent[];
  usages: QuotaUsage[];
  connections: Connection[];
  /** The configured quotas, if the cluster does not report their usage. */
  quotas: Quota[];
}

const LOOP_WINDOW_MS = 15 * 60_000;
const LOOP_ACTIVE_MS = 6 * 60_000;
const LOOP_REBALANCES = 3;
const LONG_TRANSACTION_SECONDS = 10;
const STALL_SECONDS = 60;
const LONG_REBALANCE_MS = 60_000;
const POLL_ADVICE = "If processing is slow, raise `max.poll.interval.ms` or lower `max.poll.records`.";
/** Transaction markers may lie between a committed offset and the next record. */
const MARKERS_MAX = 10n;
const POISON_DELIVERIES = 3;

export function diagnose(evidence: Evidence): Finding[] {
  const { group, events, nowMs } = evidence;
  const key = (it: { topic: string; partition: number }): string => `${it.topic}-${it.partition}`;
  const committed = new Map(group.offsets.map((it) => [key(it), BigInt(it.committed ?? it.start ?? 0)]));
  // A group that has committed past the start of an open transaction does not read with read_committed.
  const ahead = evidence.transactions.filter((it) => {
    const offset = committed.get(key(it));
    return offset !== undefined && offset <= BigInt(it.from_offset);
  });
  const isReached = (it: OpenTransaction): boolean =>
    BigInt(it.from_offset) - (committed.get(key(it)) ?? 0n) <= MARKERS_MAX;
  const blocked = new Set(ahead.filter((it) => isReached(it) && isBlocking(it)).map(key));
  const unblocked = group.members.length === 0 ? [] : group.offsets.filter((it) => !blocked.has(key(it)));
  return [
    ...transactionFindings(ahead),
    ...rebalanceLoop(events, nowMs, group.members.length),
    ...longRebalance(events, nowMs),
    ...quotaFindings(evidence),
    ...unavailablePartitions(group.offsets),
    ...deletedRecords(group),
    ...stateFindings(group),
    ...stall(unblocked.filter((it) => it.committed !== null)),
    ...uncommittedPartitions(unblocked),
  ];
}

function isLong(it: OpenTransaction): boolean {
  return !it.hangs && (it.open_for_seconds ?? 0) >= LONG_TRANSACTION_SECONDS;
}

/** For how long such a transaction has been open is unknown, but it is at least its idle time. */
function isIdleAndHidden(it: OpenTransaction): boolean {
  return it.not_permitted && it.silent_for_seconds >= LONG_TRANSACTION_SECONDS;
}

/** Younger transactions are normal. */
export function isBlocking(it: OpenTransaction): boolean {
  return it.hangs || isLong(it) || isIdleAndHidden(it);
}

function list(names: string[]): string {
  return names.slice(0, 5).join(", ") + (names.length > 5 ? ` and ${names.length - 5} more` : "");
}

export function transactionFindings(transactions: OpenTransaction[]): Finding[] {
  const where = (all: OpenTransaction[]): string =>
    list(all.map((it) => `${it.topic}-${it.partition} from offset ${it.from_offset}`));
  const hanging = transactions.filter((it) => it.hangs);
  const hidden = transactions.filter(isIdleAndHidden);
  const long = transactions.filter(isLong);
  const findings: Finding[] = [];
  if (hanging.length > 0) {
    findings.push({
      severity: "failed",
      title: "A hanging transaction blocks read_committed consumers",
      detail: where(hanging),
      advice: "No coordinator tracks it, so it never times out. Abort it.",
      link: ["Show transactions", href("transactions")],
    });
  }
  if (long.length > 0) {
    const oldest = long.reduce((one, other) =>
      (one.open_for_seconds ?? 0) < (other.open_for_seconds ?? 0) ? other : one,
    );
    findings.push({
      severity: "warning",
      title: `Transaction ${oldest.transactional_id} has been open for ${duration(oldest.open_for_seconds)}`,
      detail: where(long),
      advice:
        "Consumers with `isolation.level=read_committed` wait until it ends or times out. If its producer is stuck, fence it.",
      link: ["Show transactions", href("transactions")],
    });
  }
  if (hidden.length > 0) {
    findings.push({
      severity: "note",
      title: "An open transaction holds back read_committed consumers",
      detail: where(hidden),
      advice: "To see whose it is, and whether it hangs, you need Describe on all transactional ids.",
      link: ["Show transactions", href("transactions")],
    });
  }
  return findings;
}

/** What an event says about the cause of a rebalance, and what to do; undefined if it is not a disruption. */
function disruption({ change, why }: GroupEvent): [cause: string, advice: string] | undefined {
  if (why === "too slow in a rebalance" || why?.includes("poll timeout")) {
    return ["members do not poll in time", "Raise `max.poll.interval.ms`, or lower `max.poll.records`."];
  }
  if (why === "no heartbeat") {
    return [
      "members stop sending heartbeats",
      `Look for crashes, long GC pauses or network problems on their hosts. ${POLL_ADVICE}`,
    ];
  }
  if (change.startsWith("left")) {
    const advice = "Check whether the consumers restart. With `group.instance.id`, a restart causes no rebalance.";
    // Only the classic protocol has a reason, and not every client sends it.
    return why ? [`members leave the group (${why})`, advice] : ["members leave the group", `${POLL_ADVICE} ${advice}`];
  }
  // Cooperative assignors finish every rebalance with a second one.
  if (change === "asked for a rebalance" && !why?.includes("need to revoke partitions")) {
    return [`members request rebalances${why ? ` (${why})` : ""}`, "Check whether their subscriptions keep changing."];
  }
  return undefined;
}

/**
 * A loop is several recent rebalances that members caused by leaving or asking. Joining alone is a group starting.
 * `members` is the group's size, if known.
 */
export function rebalanceLoop(events: GroupEvent[], nowMs: number, members = Number.POSITIVE_INFINITY): Finding[] {
  const recent = events.filter((it) => nowMs - it.atMs <= LOOP_WINDOW_MS);
  const disrupted = rebalances(recent).filter((it) => it.events.some(disruption));
  const last = disrupted.at(-1);
  const hasRejoins =
    disrupted[0] && recent.some((it) => it.change === "joined" && it.atMs > (disrupted[0]?.endMs ?? nowMs));
  const onlyLeft = recent.every((it) => !disruption(it) || it.change !== "asked for a rebalance") && !hasRejoins;
  if (!last || disrupted.length < LOOP_REBALANCES || nowMs - last.startMs > LOOP_ACTIVE_MS || onlyLeft) return [];
  // In a rolling restart, each member leaves once, on purpose.
  const disruptions = recent.filter(disruption);
  const isRestart = disruptions.every((it) => it.change === "left" && /closed|unsubscribed/.test(it.why ?? ""));
  if (isRestart && disruptions.length <= members) return [];
  const tally = new Map<string, [times: number, advice: string]>();
  for (const [cause, advice] of recent.map(disruption).filter((it) => it !== undefined)) {
    tally.set(cause, [(tally.get(cause)?.[0] ?? 0) + 1, advice]);
  }
  const [cause, [, advice]] = [...tally].reduce((one, other) => (one[1][0] < other[1][0] ? other : one));
  const id = last.events[0]?.group;
  return [
    {
      severity: "warning",
      title: `Group ${id} keeps rebalancing`,
      detail: `${plural(disrupted.length, "rebalance")} in the last 15 minutes, mostly because ${cause}`,
      advice,
      link: ["Show the timeline", href("group", { id, tab: "rebalances" })],
    },
  ];
}

function longRebalance(events: GroupEvent[], nowMs: number): Finding[] {
  const last = rebalances(events).at(-1);
  if (!last?.hasBegun || last.endMs !== undefined || nowMs - last.startMs < LONG_REBALANCE_MS) return [];
  const title = `A rebalance has been running for ${duration((nowMs - last.startMs) / 1000)}`;
  const advice =
    "It waits for a member that does not poll, for up to `max.poll.interval.ms`. Look for a blocked consumer.";
  return [{ severity: "warning", title, advice }];
}

export interface Rebalance {
  startMs: number;
  /** Undefined while it is in progress. */
  endMs: number | undefined;
  /** The coordinator's summary of the result. */
  outcome: string | null;
  /** The membership events that caused it or happened during it. */
  events: GroupEvent[];
  hasBegun: boolean;
}

/** Groups one group's events, oldest first, into rebalances. */
export function rebalances(events: GroupEvent[]): Rebalance[] {
  const all: Rebalance[] = [];
  for (const event of events) {
    let current = all.at(-1);
    // Share groups have no rebalances, so their membership changes are separate entries.
    const isSeparate = current && !current.hasBegun && event.atMs - current.startMs > 1000;
    if (!current || current.endMs !== undefined || isSeparate) {
      current = { startMs: event.atMs, endMs: undefined, outcome: null, events: [], hasBegun: false };
      all.push(current);
    }
    if (event.change === "rebalance ended") Object.assign(current, { endMs: event.atMs, outcome: event.why });
    else if (event.change !== "rebalance began") current.events.push(event);
    else if (!current.hasBegun) Object.assign(current, { startMs: event.atMs, hasBegun: true });
  }
  return all;
}

/** Whether a quota's usage includes a client. An empty user or client id stands for any. */
export function covers(usage: QuotaUsage, clientId: string, principal: string | null | undefined): boolean {
  const user = principal?.slice(principal.indexOf(":") + 1);
  return (usage.clientId === "" || usage.clientId === clientId) && (usage.user === "" || usage.user === user);
}

export function throttledFinding(usage: QuotaUsage): Finding {
  const who = [usage.user && `user ${usage.user}`, usage.clientId && `client ${usage.clientId}`].filter(Boolean);
  return {
    severity: "warning",
    title: `A quota throttles ${who.join(", ") || "clients without an id"}`,
    detail: `${usage.quota} is ${quotaValue(usage.quota, usage.limit)} per broker; throttled requests wait ${duration(usage.throttledMs / 1000)} on average`,
    advice: "Raise the quota, or reduce the client's traffic.",
    link: ["Show quotas", href("quotas")],
  };
}

/** The throttled quotas, each once although several brokers report it. */
export function throttled(usages: QuotaUsage[]): QuotaUsage[] {
  const sorted = usages.filter((it) => it.throttledMs > 0).sort((one, other) => one.throttledMs - other.throttledMs);
  return [...new Map(sorted.map((it) => [JSON.stringify([it.quota, it.user, it.clientId]), it])).values()];
}

function quotaFindings({ group, usages, connections, quotas }: Evidence): Finding[] {
  const clientIds = new Set(group.members.map((it) => it.client_id));
  const clients = [
    ...[...clientIds].map((clientId) => ({ clientId, principal: null })),
    ...connections.filter((it) => clientIds.has(it.clientId)),
  ];
  const slowsConsumers = ({ quota }: { quota: string }): boolean =>
    ["consumer_byte_rate", "request_percentage"].includes(quota);
  const active = throttled(usages.filter(slowsConsumers)).filter((usage) =>
    clients.some((it) => covers(usage, it.clientId, it.principal)),
  );
  const mayApply = quotas.filter(slowsConsumers).filter(({ components }) => {
    const clientId = components["client-id"];
    return clientIds.size > 0 && BigInt(group.known_lag) > 0n && (clientId == null || clientIds.has(clientId));
  });
  if (mayApply.length === 0) return active.slice(0, 5).map(throttledFinding);
  const detail = list(mayApply.map((it) => `${it.quota} of ${it.entity} is ${quotaValue(it.quota, it.limit)}`));
  const advice = "Check the consumers' `fetch-throttle-time-avg` metric.";
  return [
    { severity: "note", title: "A quota may limit this group", detail, advice, link: ["Show quotas", href("quotas")] },
  ];
}

/** Names the partitions by topic, as in `orders (partitions 0–2, 5)`. */
function partitionList(offsets: GroupPartition[]): string {
  const byTopic = new Map<string, number[]>();
  for (const { topic, partition } of offsets) byTopic.get(topic)?.push(partition) ?? byTopic.set(topic, [partition]);

  return list(
    [...byTopic].map(
      ([topic, partitions]) => `${topic} (partition${partitions.length > 1 ? "s" : ""} ${ranges(partitions)})`,
    ),
  );
}

function unavailablePartitions(offsets: GroupPartition[]): Finding[] {
  const findings: Finding[] = [];
  const unavailable = offsets.filter((it) => it.end === null && !it.denied);
  const denied = offsets.filter((it) => it.denied);

  if (unavailable[0]) {
    findings.push({
      severity: "failed",
      title: `${plural(unavailable.length, "partition")} did not report an end offset`,
      detail: partitionList(unavailable),
      advice: "The leader may be down, or the topic deleted.",
      link: ["Show partitions", href("topic", { name: unavailable[0].topic, tab: "partitions" })],
    });
  }
  if (denied[0]) {
    findings.push({
      severity: "note",
      title: `The lag of ${plural(denied.length, "partition")} is hidden from you`,
      detail: partitionList(denied),
      advice: "To see it, you need Describe on the topic.",
    });
  }
  return findings;
}

function deletedRecords({ offsets, protocol }: Group): Finding[] {
  const deletedIn = (it: GroupPartition): bigint => distance(it.committed, it.start) ?? 0n;
  const behind = offsets.filter((it) => deletedIn(it) > 0n);
  if (behind.length === 0) return [];

  const next =
    protocol === "share"
      ? "The group continues at the log start."
      : "Its consumers continue as `auto.offset.reset` says; with `latest`, they also skip the remaining records.";
  return [
    {
      severity: "failed",
      title: "Records were deleted before the group consumed them",
      detail: `Up to ${plural(sum(behind.map(deletedIn)), "record")} in ${partitionList(behind)}`,
      advice: `Its offset is below the log start offset. ${next} Check the topic's retention.`,
    },
  ];
}

/** Without a committed offset, the consumer may be at any offset. */
function uncommittedPartitions(offsets: GroupPartition[]): Finding[] {
  const uncommitted = offsets.filter((it) => it.committed === null && it.end !== null && it.lag === null);
  const [first] = uncommitted;
  if (!first) return [];

  const records = sum(uncommitted.map((it) => distance(it.start ?? 0, it.end)));
  const isStalled = uncommitted.some((it) => (it.stalled_seconds ?? 0) >= STALL_SECONDS);
  return [
    {
      severity: isStalled ? "warning" : "note",
      title: `The group has never committed in ${plural(uncommitted.length, "assigned partition")}`,
      detail: `${partitionList(uncommitted)}; the lag is between 0 and ${count(records)}`,
      advice:
        "The consumer may be failing on its first record, for example in its deserializer; check its log. It may also have started at the end, or not commit at all.",
      link: ["Show the first record", recordLink(first.topic, first.partition, String(first.start ?? 0))],
    },
  ];
}

function stateFindings(group: Group): Finding[] {
  const findings: Finding[] = [];
  if (group.members.length === 0 && BigInt(group.known_lag) > 0n) {
    const advice =
      "Start a consumer. Consumers that assign their own partitions are not members, and may still be running.";
    findings.push({ severity: "warning", title: "The group has lag but no members", advice });
  }
  const poison = group.in_flight?.find((it) => it.deliveries >= POISON_DELIVERIES);
  if (poison) {
    findings.push({
      severity: "warning",
      title: `A record has been delivered ${poison.deliveries} times`,
      detail: `${poison.topic}-${poison.partition}, offset ${poison.oldest}`,
      advice: "Its consumers release it or time out. Read it, and archive it if it cannot be processed.",
      link: ["Show records in flight", href("group", { id: group.group, tab: "in-flight" })],
    });
  }
  return findings;
}

/** A lag of 1 without a record is a transaction marker, which many consumers never commit past. */
function stall(offsets: GroupPartition[]): Finding[] {
  const stalled = offsets.filter(
    (it) => (it.stalled_seconds ?? 0) >= STALL_SECONDS && (it.lag_seconds !== undefined || BigInt(it.lag ?? 0) > 1n),
  );
  const [oldest] = stalled.toSorted((one, other) => (other.lag_seconds ?? 0) - (one.lag_seconds ?? 0));
  if (!oldest) return [];
  const others = stalled.length > 1 ? `; also ${plural(stalled.length - 1, "other partition")}` : "";
  return [
    {
      severity: "warning",
      title: "The group has not committed past a record for over a minute",
      detail: `${oldest.topic}-${oldest.partition}, offset ${oldest.committed}; ${count(oldest.lag)} behind${others}`,
      advice: "The consumer may be blocked, paused, or failing on this record. Check its log.",
      link: ["Show the record", recordLink(oldest.topic, oldest.partition, String(oldest.committed))],
    },
  ];
}

export function recordLink(name: string, partition: number, offset: string): string {
  return href("topic", { name, partition, from: "offset", at: offset, open: `${partition}:${offset}` });
}
