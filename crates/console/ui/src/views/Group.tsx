// One group: why it is stuck, its lag, members, rebalances and records in flight.

import type { JSX } from "preact";
import { Await, Empty, Findings, Name, Notice, Page, Stats, selectedTab, Tabs, TopicLink } from "../components/basics";
import { Configs } from "../components/Configs";
import { Change, Open } from "../components/dialogs";
import { Plot } from "../components/Plot";
import { Table } from "../components/Table";
import { call, query, run, statusRows } from "../lib/api";
import { words } from "../lib/command";
import { diagnose, recordLink, throttled } from "../lib/diagnosis";
import { approximate, count, duration, lagText, NONE, plural, ranges } from "../lib/format";
import { type Loaded, useConsole, useLoad } from "../lib/hooks";
import { href, parameter } from "../lib/router";
import type {
  Connection,
  Group,
  GroupEvent,
  GroupPartition,
  GroupView,
  InFlight,
  OpenTransaction,
  Quota,
  QuotaUsage,
  Rows,
} from "../lib/types";
import { GroupState } from "./Groups";
import { Rebalances } from "./Rebalances";
import { ResetOffsets } from "./ResetOffsets";

/** With more topics than this, all topics are searched for open transactions, which keeps the request small. */
const NAMED_TOPICS_MAX = 100;

export function GroupPage(): JSX.Element {
  const [id, { ottla }] = [parameter("id"), useConsole()];
  const loaded = useLoad(id, (signal) => call<GroupView>("group", { id }, signal), 3);
  const events = useLoad(
    ottla ? id : null,
    (signal) => call<Rows<GroupEvent> | null>("group-history", { group: id }, signal),
    5,
  );
  const group = loaded.data?.group;
  const tabs: [string, string][] = [
    ["lag", "Lag"],
    ["members", "Members"],
  ];
  if (ottla) tabs.push(["rebalances", "Rebalances"]);
  if (ottla && group?.protocol === "share") tabs.push(["in-flight", "In flight"]);
  tabs.push(["configs", "Configs"]);
  const tab = selectedTab(tabs);
  const actions = group && (
    <>
      <Open dialog={<DeleteGroup group={group} />}>Delete group</Open>
      <Open dialog={<ResetOffsets group={group} />}>Reset offsets</Open>
    </>
  );
  return (
    <Page
      title={id}
      parent={["Groups", "groups"]}
      badges={group && <GroupState state={group.state} />}
      actions={actions}
    >
      <Await loaded={loaded}>
        {(view) => (
          <>
            <Diagnosis view={view} events={events} />
            <Stats
              items={[
                ["Lag", lagText(view.group.total_lag, view.group.known_lag)],
                ["Time behind", duration(view.history?.at(-1)?.[2])],
                ["Members", count(view.group.members.length)],
                ["Assignor", <Name key="assignor" text={view.group.assignor || NONE} />],
                ["Coordinator", `Broker ${view.group.coordinator}`],
              ]}
            />
            <Tabs page="group" keep={{ id }} tabs={tabs} />
            {tab === "lag" && <Lag view={view} />}
            {tab === "members" && <Members group={view.group} />}
            {tab === "rebalances" && (
              <Await loaded={events} needs="DescribeConfigs on the group">
                {(it) => <Rebalances events={it?.rows ?? []} nowMs={view.atMs} />}
              </Await>
            )}
            {tab === "in-flight" && <RecordsInFlight group={view.group} />}
            {tab === "configs" && <Configs kind="group" name={id} />}
          </>
        )}
      </Await>
    </Page>
  );
}

function Diagnosis({
  view: { group, atMs },
  events,
}: {
  view: GroupView;
  events: Loaded<Rows<GroupEvent> | null>;
}): JSX.Element {
  const { ottla } = useConsole();
  const topics = [...new Set(group.offsets.filter((it) => it.end !== null).map((it) => it.topic))];
  const command = words("txn open", topics.length > NAMED_TOPICS_MAX ? [] : topics);
  const transactions = useLoad(
    topics.length > 0 ? command.join() : null,
    (signal) => run<OpenTransaction[]>(command, signal),
    5,
  );
  const usages = useLoad(ottla ? "usages" : null, (signal) => statusRows<QuotaUsage>("quotas", signal), 5);
  // Only connections tell which user a member is.
  const needsUsers = throttled(usages.data?.rows ?? []).some((it) => it.user !== "");
  const connections = useLoad(
    needsUsers ? "connections" : null,
    (signal) => statusRows<Connection>("clients", signal),
    10,
  );
  const quotas = useLoad(ottla === false ? "quotas" : null, (signal) => query<Quota[]>(["quota", "list"], signal), 30);
  const findings = diagnose({
    nowMs: atMs,
    group,
    transactions: transactions.data?.result ?? [],
    events: events.data?.rows ?? [],
    usages: usages.data?.rows ?? [],
    connections: connections.data?.rows ?? [],
    quotas: quotas.data ?? [],
  });
  const failures = Object.entries({
    transactions: transactions.error ?? transactions.data?.errors[0],
    rebalances: events.error,
    quotas: usages.error ?? usages.data?.errors[0] ?? quotas.error,
  }).filter(([, failure]) => failure);
  return (
    <>
      <Findings findings={findings} />
      {failures.length > 0 && group.total_lag !== 0 && (
        <Notice>
          {failures.map(([name, failure]) => (
            <p key={name}>
              Could not check {name}: <Name text={failure?.message ?? ""} />
            </p>
          ))}
        </Notice>
      )}
    </>
  );
}

function Lag({ view: { group, history } }: { view: GroupView }): JSX.Element {
  const samples = history ?? [];
  const times = samples.map(([atMs]) => atMs / 1000);
  const isShare = group.protocol === "share";
  const committed = (it: GroupPartition): JSX.Element | string =>
    it.committed === null || !Number(it.lag) ? (
      String(it.committed ?? NONE)
    ) : (
      <a href={recordLink(it.topic, it.partition, String(it.committed))}>{it.committed}</a>
    );
  return (
    <>
      <div class="plots">
        <Plot
          title="Lag in records"
          times={times}
          series={[["total", samples.map(([, lag]) => (lag === null ? null : Number(lag)))]]}
          format={approximate}
          emptyMax={10}
        />
        <Plot
          title="Time behind"
          times={times}
          series={[["oldest unconsumed record", samples.map(([, , seconds]) => seconds)]]}
          format={duration}
          emptyMax={10}
        />
      </div>
      <Table
        label="Lag by partition"
        rows={group.offsets}
        rowKey={(it) => `${it.topic} ${it.partition}`}
        empty={
          <Empty title="The group has no offsets">They appear when a member is assigned a partition or commits.</Empty>
        }
        columns={[
          { title: "Topic", sort: (it) => it.topic, cell: (it) => <TopicLink name={it.topic} /> },
          { title: "Partition", amount: (it) => it.partition },
          { title: isShare ? "Start offset" : "Committed offset", kind: "number", cell: committed },
          { title: "End offset", kind: "number", cell: (it) => it.end ?? NONE },
          { title: "Lag", amount: (it) => it.lag },
          { title: "Time behind", amount: (it) => (it.lag === 0 ? 0 : it.lag_seconds), format: duration },
          !isShare && {
            title: "Consumer",
            sort: (it) => it.client_id,
            cell: (it) => <Name text={it.client_id ?? NONE} />,
          },
        ]}
      />
    </>
  );
}

function Members({ group: { members } }: { group: Group }): JSX.Element {
  const isStreams = members.some((it) => it.process);
  return (
    <Table
      label="Members"
      rows={members}
      rowKey={(it) => it.id}
      sortBy="Client id"
      empty={<Empty title="The group has no members">Start a consumer with this group id.</Empty>}
      columns={[
        { title: "Client id", sort: (it) => it.client_id, cell: (it) => <Name text={it.client_id} /> },
        {
          title: "Member id",
          cell: (it) => (
            <span class="mono muted">
              <Name text={it.id} />
            </span>
          ),
        },
        members.some((it) => it.instance_id) && {
          title: "Instance id",
          cell: (it) => <Name text={it.instance_id ?? NONE} />,
        },
        { title: "Host", kind: "short", sort: (it) => it.host, cell: (it) => it.host.replace(/^\//, "") },
        isStreams && { title: "Active tasks", cell: (it) => it.active_tasks?.join(", ") || NONE },
        isStreams && { title: "Standby tasks", cell: (it) => it.standby_tasks?.join(", ") || NONE },
        {
          title: "Assignment",
          sort: (it) => it.partitions,
          cell: (it) => {
            const topics = Object.entries(it.assignment);
            if (it.partitions === 0) return <span class="muted">none</span>;
            return (
              <>
                {topics.slice(0, 10).map(([name, all]) => (
                  <div key={name}>
                    <TopicLink name={name} /> {ranges(all)}
                  </div>
                ))}
                {topics.length > 10 && `and ${plural(topics.length - 10, "more topic")}`}
              </>
            );
          },
        },
      ]}
    />
  );
}

function RecordsInFlight({ group }: { group: Group }): JSX.Element {
  const change = (verb: "release" | "archive", it: InFlight): JSX.Element => {
    const [label, record] = [
      verb === "release" ? "Release" : "Archive",
      `offset ${it.oldest} of ${it.topic}-${it.partition}`,
    ];
    const dialog = (
      <Change
        title={`${label} ${record}`}
        submit={label}
        isDestructive={verb === "archive"}
        words={words(`group ${verb}`, [group.group, it.topic, String(it.partition), String(it.oldest)], { yes: true })}
      >
        {verb === "release" ? (
          <Notice tone="warning">The record is delivered again, although a member may still be processing it.</Notice>
        ) : (
          <Notice tone="failed">
            The record is never delivered to <Name text={group.group} /> again. It stays in the topic.
          </Notice>
        )}
      </Change>
    );
    return (
      <Open class="small" label={`${label} ${record}`} dialog={dialog}>
        {label}
      </Open>
    );
  };
  return (
    <Table
      label="Records in flight"
      rows={group.in_flight ?? []}
      rowKey={(it) => `${it.topic} ${it.partition}`}
      empty={
        <Empty title="No records are in flight">
          Records appear here between delivery and acknowledgement. Listing them needs Read on the group and the topic.
        </Empty>
      }
      columns={[
        { title: "Topic", cell: (it) => <TopicLink name={it.topic} /> },
        { title: "Partition", amount: (it) => it.partition },
        { title: "In flight", amount: (it) => it.records },
        {
          title: "Oldest offset",
          kind: "number",
          cell: (it) => <a href={recordLink(it.topic, it.partition, String(it.oldest))}>{it.oldest}</a>,
        },
        { title: "Its deliveries", amount: (it) => it.deliveries },
        { title: "Acquired by", cell: (it) => <Name text={it.client_id ?? NONE} /> },
        {
          title: "Actions",
          kind: "actions",
          cell: (it) => (
            <>
              {change("release", it)}
              {change("archive", it)}
            </>
          ),
        },
      ]}
    />
  );
}

function DeleteGroup({ group }: { group: Group }): JSX.Element {
  const offsets = group.offsets.filter((it) => it.committed !== null).length;
  return (
    <Change
      title={`Delete ${group.group}`}
      submit="Delete group"
      isDestructive
      words={words("group delete", [group.group], { yes: true })}
      next={href("groups")}
    >
      <Notice tone="failed">
        This permanently deletes the group's offsets in {plural(offsets, "partition")}. New members then skip records or
        read them again, depending on <code>auto.offset.reset</code>.
      </Notice>
      {group.members.length > 0 && (
        <Notice tone="warning">The group has {plural(group.members.length, "member")}. Stop them first.</Notice>
      )}
    </Change>
  );
}
