// The overview: health, traffic, brokers and the KRaft quorum.

import type { JSX } from "preact";
import { useRef } from "preact/hooks";
import {
  Await,
  Badge,
  Empty,
  Findings,
  Incomplete,
  Meter,
  Name,
  Notice,
  Options,
  Page,
  Prose,
  Section,
  Stats,
} from "../components/basics";
import { Configs } from "../components/Configs";
import { Open } from "../components/dialogs";
import { Plot } from "../components/Plot";
import { Table } from "../components/Table";
import { call, query, run, statusRows } from "../lib/api";
import { type Finding, rebalanceLoop, throttled, throttledFinding, transactionFindings } from "../lib/diagnosis";
import { approximate, bytes, capitalize, count, duration, NONE } from "../lib/format";
import { groupByCause, toFinding } from "../lib/health";
import { useConsole, useLoad } from "../lib/hooks";
import { href, navigate, parameter, withParameters } from "../lib/router";
import { combineTraffic } from "../lib/traffic";
import type {
  Broker,
  Disk,
  Failure,
  GroupEvent,
  Health,
  OpenTransaction,
  Quorum,
  QuotaUsage,
  Status,
  Topics,
  Traffic,
  Unchecked,
} from "../lib/types";
import { CreateTopic, topicRates } from "./Topics";

const FINDINGS_MAX = 5;
/** What a static quorum reports as each directory id. */
const ZERO_UUID = "AAAAAAAAAAAAAAAAAAAAAA";

/** The problems that stall consumers although the cluster is healthy, and the checks that failed. */
function useClientFindings(): [Finding[], string[]] {
  const { ottla } = useConsole();
  const transactions = useLoad("txn", (signal) => run<OpenTransaction[]>(["txn", "open"], signal), 15);
  const usages = useLoad(ottla ? "quotas" : null, (signal) => statusRows<QuotaUsage>("quotas", signal), 10);
  const history = useLoad(ottla ? "history" : null, (signal) => statusRows<GroupEvent>("group.history", signal), 15);
  const byGroup = new Map<string, GroupEvent[]>();
  for (const event of history.data?.rows.toSorted((one, other) => one.atMs - other.atMs) ?? []) {
    byGroup.get(event.group)?.push(event) ?? byGroup.set(event.group, [event]);
  }
  const findings = [
    ...transactionFindings(transactions.data?.result ?? []),
    ...[...byGroup.values()].flatMap((events) => rebalanceLoop(events, history.data?.atMs ?? 0)).slice(0, FINDINGS_MAX),
    ...throttled(usages.data?.rows ?? [])
      .slice(-FINDINGS_MAX)
      .map(throttledFinding),
  ];
  const checks = { transactions, quotas: usages, rebalances: history };
  return [findings, Object.entries(checks).flatMap(([name, it]) => (it.error || it.data?.errors[0] ? [name] : []))];
}

export function Overview(): JSX.Element {
  const { ottla } = useConsole();
  const health = useLoad("health", (signal) => run<Health>(["cluster", "health"], signal), 5);
  const [clientFindings, unchecked] = useClientFindings();
  const result = health.error ? undefined : health.data?.result;
  // During a migration, these list the brokers that run Kafka, and the standby controllers.
  const mixedBrokers = result?.advisories.find((it) => it.problem === "mixed_brokers");
  const mixedQuorum = result?.findings.find((it) => it.problem === "mixed_quorum");
  const advisories = result?.advisories.filter((it) => it !== mixedBrokers) ?? [];
  const notes: Finding[] = mixedBrokers
    ? [{ ...toFinding(mixedBrokers), severity: "note", detail: "Traffic and clients cover only Ottla's brokers." }]
    : [];
  const badge = result && <Verdict health={result} hasClientFindings={clientFindings.length > 0} />;
  return (
    <Page
      title="Overview"
      badges={
        <>
          {badge} {(mixedBrokers || mixedQuorum) && <Badge>Kafka and Ottla</Badge>}
        </>
      }
      actions={<Open dialog={<CreateTopic />}>Create topic</Open>}
    >
      <Await loaded={health}>
        {({ result }) => (
          <>
            <Findings findings={[...groupByCause(result.findings), ...clientFindings, ...notes]} />
            <NotChecked checks={result.unchecked} others={unchecked} />
            {result.topics === 0 && result.healthy && <NoTopics />}
            <Totals health={result} />
          </>
        )}
      </Await>
      {ottla === true && <TrafficPlots />}
      {ottla === false && <RecordRatePlot />}
      <Brokers onKafka={mixedBrokers?.affected} />
      <QuorumTable standbys={mixedQuorum?.affected ?? []} />
      {advisories[0] && (
        <Section title="Advice">
          <Findings findings={advisories.map((it) => ({ ...toFinding(it), severity: "note" }))} />
        </Section>
      )}
    </Page>
  );
}

function Verdict({ health, hasClientFindings }: { health: Health; hasClientFindings: boolean }): JSX.Element {
  if (health.findings.some((it) => it.severity === "failed")) return <Badge tone="failed">partly unavailable</Badge>;
  if (!health.healthy) return <Badge tone="warning">degraded</Badge>;
  if (health.findings.length > 0) return <Badge tone="warning">healthy except for share groups</Badge>;

  return <Badge tone="good">{hasClientFindings ? "brokers healthy" : "healthy"}</Badge>;
}

function NotChecked({ checks, others }: { checks: Unchecked[]; others: string[] }): JSX.Element | null {
  // A check that is not ready depends on a finding above.
  const shown = checks.filter((it) => it.reason !== "not_ready");
  if (shown.length + others.length === 0) return null;

  return (
    <Notice>
      <details>
        <summary>Not fully checked: {[...shown.map((it) => it.check), ...others].join(", ")}</summary>
        {shown.map((it) => (
          <p key={it.check}>
            {capitalize(it.check)}: <Prose text={it.detail} />
          </p>
        ))}
        {others[0] && <p>{capitalize(others.join(", "))}: their pages say why.</p>}
      </details>
    </Notice>
  );
}

/** Brokers silently omit the topics that a user may not describe. */
function NoTopics(): JSX.Element {
  if (useConsole().user !== null) return <Notice>The cluster has no topics that you may describe.</Notice>;

  return (
    <Empty title="No topics yet">
      <p>Create a topic, then produce a record to it from here.</p>
      <Open class="primary" dialog={<CreateTopic />}>
        Create your first topic
      </Open>
    </Empty>
  );
}

function Totals({ health }: { health: Health }): JSX.Element {
  const { brokers, serving_brokers: serving } = health;
  const isMovingKnown = health.unchecked.every((it) => it.check !== "reassignments");

  return (
    <Stats
      items={[
        ["Brokers", serving === brokers ? count(brokers) : `${count(serving)} of ${count(brokers)}`],
        [
          "Topics",
          <a key="topics" href={href("topics")}>
            {count(health.topics)}
          </a>,
        ],
        ["Partitions", count(health.partitions)],
        [
          "Reassignments",
          <a key="moves" href={href("reassignments")}>
            {isMovingKnown ? count(health.moving) : NONE}
          </a>,
        ],
      ]}
    />
  );
}

function TrafficPlots(): JSX.Element {
  const loaded = useLoad("traffic", (signal) => call<Status<Traffic>>("status", { page: "traffic" }, signal), 5);
  const minutes = parameter("minutes") || "15";
  const range = (
    <select
      aria-label="Time range"
      value={minutes}
      onInput={(event) => navigate(withParameters({ minutes: event.currentTarget.value }), "replace")}
    >
      <Options
        of={[
          ["5", "Last 5 minutes"],
          ["15", "Last 15 minutes"],
          ["60", "Last hour"],
        ]}
      />
    </select>
  );
  return (
    <Section title="Traffic" actions={range}>
      <Await loaded={loaded} needs="DescribeConfigs on the cluster">
        {({ brokers, errors }) => {
          const traffic = combineTraffic(
            brokers.map((it) => it.page).filter((it) => it !== null),
            (Number.parseInt(minutes, 10) || 15) * 60_000,
          );
          const { times } = traffic;
          return (
            <>
              <Incomplete errors={errors} />
              <div class="plots">
                <Plot
                  title="Throughput"
                  times={times}
                  series={[
                    ["in", traffic.bytesIn],
                    ["out", traffic.bytesOut],
                  ]}
                  format={(it) => `${bytes(it)}/s`}
                  emptyMax={1024}
                  isBinary
                />
                <Plot
                  title="Records"
                  times={times}
                  series={[["in", traffic.recordsIn]]}
                  format={(it) => `${approximate(it)}/s`}
                  emptyMax={10}
                />
                <Plot
                  title="Latency"
                  times={times}
                  series={[
                    ["produce p50", traffic.produceP50],
                    ["p99", traffic.produceP99],
                    ["fetch p99", traffic.fetchP99],
                  ]}
                  format={duration}
                  emptyMax={0.01}
                />
              </div>
            </>
          );
        }}
      </Await>
    </Section>
  );
}

/** Kafka's protocol has no metrics, so this plot comes from the end offsets while the page is open. */
function RecordRatePlot(): JSX.Element {
  const history = useRef<{ last?: Topics; points: [number, number][] }>({ points: [] });
  const loaded = useLoad(
    "rate",
    async (signal) => {
      const [topics, { last, points }] = [await call<Topics>("topics", { statistics: true }, signal), history.current];
      const rate = [...topicRates(last, topics).values()].reduce((total, it) => total + it, 0);
      history.current = { last: topics, points: last ? [...points.slice(-719), [topics.atMs / 1000, rate]] : [] };
      return history.current;
    },
    5,
  );
  return (
    <Section title="Traffic">
      <Await loaded={loaded}>
        {({ points }) => (
          <Plot
            title="Records since this page was opened"
            times={points.map(([at]) => at)}
            series={[["in", points.map(([, rate]) => rate)]]}
            format={(it) => `${approximate(it)}/s`}
            emptyMax={10}
          />
        )}
      </Await>
    </Section>
  );
}

function DiskUsage({ disk }: { disk: Disk }): JSX.Element {
  if (disk.error)
    return (
      <div>
        <Badge tone="failed">offline</Badge> <Name text={disk.path} />
      </div>
    );
  if (!disk.totalBytes || disk.usableBytes === null)
    return (
      <div>
        <Name text={disk.path} />
      </div>
    );
  const used = 1 - disk.usableBytes / disk.totalBytes;
  return (
    <div class="metered" title={disk.path}>
      <Meter
        value={used}
        label={`Usage of ${disk.path}`}
        tone={used > 0.95 ? "failed" : used > 0.85 ? "warning" : "good"}
      />
      {bytes(disk.usableBytes)} free of {bytes(disk.totalBytes)}
    </div>
  );
}

function Brokers({ onKafka }: { onKafka: string[] | undefined }): JSX.Element {
  const brokers = useLoad("brokers", (signal) => query<Broker[]>(["broker", "list"], signal), 5);
  const { data } = useLoad("disks", (signal) => call<{ disks: Disk[]; errors: Failure[] }>("disks", {}, signal), 15);
  const disksOf = (broker: Broker): JSX.Element[] | undefined =>
    data?.disks.filter((it) => it.broker === broker.id).map((it) => <DiskUsage key={it.path} disk={it} />);
  return (
    <Section title="Brokers">
      <Incomplete errors={data?.errors.filter((it) => it.exit !== "Denied")} />
      <Await loaded={brokers}>
        {(rows) => (
          <Table
            label="Brokers"
            rows={rows}
            rowKey={(it) => it.id}
            sortBy="Broker"
            empty={<Empty title="No broker is registered">Start one.</Empty>}
            columns={[
              {
                title: "Broker",
                kind: "short",
                sort: (it) => it.id,
                cell: (it) => <a href={href("broker", { id: it.id })}>Broker {it.id}</a>,
              },
              {
                title: "State",
                kind: "short",
                cell: (it) => (
                  <>
                    <Badge tone={it.fenced ? "failed" : "good"}>{it.fenced ? "fenced" : "live"}</Badge>{" "}
                    {it.draining && <Badge>draining</Badge>} {it.maintenance && <Badge>maintenance</Badge>}
                  </>
                ),
              },
              onKafka !== undefined && {
                title: "Runs",
                kind: "short",
                cell: (it) => (it.fenced ? NONE : onKafka.includes(`${it.id}`) ? "Kafka" : "Ottla"),
              },
              { title: "Address", kind: "short", cell: (it) => <span class="mono">{it.address}</span> },
              rows.some((it) => it.rack) && { title: "Rack", sort: (it) => it.rack, cell: (it) => it.rack ?? NONE },
              { title: "Leaders", amount: (it) => it.leaders },
              { title: "Replicas", amount: (it) => it.replicas },
              { title: "Out of sync", amount: (it) => it.lagging },
              { title: "Disks", kind: "short", cell: (it) => (disksOf(it)?.[0] ? disksOf(it) : NONE) },
            ]}
          />
        )}
      </Await>
    </Section>
  );
}

function QuorumTable({ standbys }: { standbys: string[] }): JSX.Element {
  const loaded = useLoad("quorum", (signal) => query<Quorum>(["quorum", "describe"], signal), 5);
  const summary = loaded.data && (
    <span class="muted">
      epoch {loaded.data.leader_epoch}, high watermark {loaded.data.high_watermark}
    </span>
  );
  return (
    <Section title="KRaft quorum" actions={summary}>
      <Await loaded={loaded} needs="Describe on the cluster">
        {({ replicas }) => (
          <Table
            label="KRaft quorum"
            rows={replicas.map((it) =>
              // The leader does not track a standby as a voter.
              it.role === "follower" && standbys.includes(`${it.id}`)
                ? { ...it, role: "standby", log_end_offset: null, lag: null }
                : it,
            )}
            rowKey={(it) => `${it.id} ${it.directory}`}
            empty={<Empty title="The quorum has no members" />}
            columns={[
              { title: "Node", cell: (it) => it.id },
              { title: "Role", cell: (it) => <Badge tone={it.role === "leader" ? "good" : "note"}>{it.role}</Badge> },
              replicas.some((it) => it.role !== "observer" && it.directory !== ZERO_UUID) && {
                title: "Directory id",
                kind: "short",
                cell: (it) => <span class="mono">{it.directory === ZERO_UUID ? NONE : it.directory}</span>,
              },
              { title: "Log end offset", amount: (it) => it.log_end_offset },
              { title: "Lag", amount: (it) => it.lag },
            ]}
          />
        )}
      </Await>
    </Section>
  );
}

export function BrokerPage(): JSX.Element {
  return (
    <Page title={`Broker ${parameter("id")}`} parent={["Overview", ""]}>
      <Configs kind="broker" name={parameter("id")} />
    </Page>
  );
}
