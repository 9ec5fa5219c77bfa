// One topic: its records, partitions, consumers and configs.

import type { JSX } from "preact";
import {
  Await,
  Badge,
  Empty,
  Field,
  GroupLink,
  Incomplete,
  Name,
  Notice,
  Options,
  Page,
  Stats,
  selectedTab,
  Tabs,
} from "../components/basics";
import { Configs } from "../components/Configs";
import { Change, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { call, query } from "../lib/api";
import { words } from "../lib/command";
import { approximate, bytes, count, distance, duration, lagText, NONE, plural, sum } from "../lib/format";
import { useForm, useLoad, usePrevious } from "../lib/hooks";
import { href, parameter } from "../lib/router";
import type { Config, GroupOffset, GroupOffsets, Partition, Topic } from "../lib/types";
import { GroupState } from "./Groups";
import { Produce } from "./Produce";
import { Reassign } from "./Reassignments";
import { Records } from "./Records";
import { TopicSchemas } from "./Schemas";
import { Tiering } from "./Tiering";

interface Props {
  name: string;
  topic: Topic;
}

const TABS: [string, string][] = [
  ["records", "Records"],
  ["partitions", "Partitions"],
  ["consumers", "Consumers"],
  ["schemas", "Schemas"],
  ["configs", "Configs"],
  ["tiering", "Tiered storage"],
];

const recordsIn = (partitions: Partition[]): bigint => sum(partitions.map((it) => distance(it.start, it.end)));
const isComplete = (topic: Topic): boolean => topic.partitions.every((it) => it.start !== null && it.end !== null);

function sizeOf({ partitions }: Topic): number | null {
  return partitions.every((it) => it.bytes === null) ? null : Number(sum(partitions.map((it) => it.bytes)));
}

function rate(before: Topic | undefined, now: Topic): string {
  if (!before || !isComplete(before) || !isComplete(now) || now.atMs <= before.atMs) return NONE;
  const added = sum(now.partitions.map((it) => it.end)) - sum(before.partitions.map((it) => it.end));
  return approximate((Math.max(Number(added), 0) * 1000) / (now.atMs - before.atMs));
}

/** What the topic keeps; unknown without DescribeConfigs. */
function retention(configs: Config[] | undefined): string {
  const value = (name: string): string => configs?.find((it) => it.name === name)?.value ?? "";
  if (value("cleanup.policy") === "") return NONE;

  const [millis, size] = [Number(value("retention.ms")), Number(value("retention.bytes"))];
  const limits = [millis >= 0 && duration(millis / 1000), size >= 0 && bytes(size)];
  const rules = [
    value("cleanup.policy").includes("compact") && "compacted",
    ...(value("cleanup.policy").includes("delete") ? limits : []),
  ];
  return rules.filter(Boolean).join(", ") || "unlimited";
}

export function TopicPage(): JSX.Element {
  const [name, tab] = [parameter("name"), selectedTab(TABS)];
  const loaded = useLoad(name, (signal) => call<Topic>("topic", { name }, signal), 3);
  const describeConfigs = words("config describe", ["topic", name], { all: true });
  const configs = useLoad(loaded.data ? name : null, (signal) => query<Config[]>(describeConfigs, signal));
  const [topic, previous] = [loaded.data, usePrevious(loaded.data)];
  const actions = topic && !topic.internal && (
    <>
      <Open dialog={<DeleteRecords name={name} topic={topic} />}>Delete records</Open>
      <Open dialog={<DeleteTopic name={name} topic={topic} />}>Delete topic</Open>
      <Open class="primary" dialog={<Produce name={name} partitions={topic.partitions.length} />}>
        Produce
      </Open>
    </>
  );
  return (
    <Page
      title={name}
      parent={["Topics", "topics"]}
      badges={topic?.internal && <Badge>internal</Badge>}
      actions={actions}
    >
      <Await loaded={loaded}>
        {(topic) => (
          <>
            <Incomplete errors={topic.errors} />
            <Stats
              items={[
                ["Records", isComplete(topic) ? count(recordsIn(topic.partitions)) : NONE],
                ["Records/s", rate(previous, topic)],
                ["Size on disk", bytes(sizeOf(topic))],
                ["Partitions", count(topic.partitions.length)],
                ["Replicas", count(topic.partitions[0]?.replicas.length)],
                ["Retention", retention(configs.data)],
              ]}
            />
            <Tabs page="topic" keep={{ name }} tabs={TABS.filter(([id]) => id !== "tiering" || topic.tiered)} />
            {tab === "records" && (
              <Records name={name} partitions={topic.partitions.length} isInternal={topic.internal} />
            )}
            {tab === "partitions" && <Partitions name={name} topic={topic} />}
            {tab === "consumers" && <Consumers name={name} />}
            {tab === "schemas" && <TopicSchemas name={name} />}
            {tab === "configs" && <Configs kind="topic" name={name} />}
            {tab === "tiering" && <Tiering name={name} topic={topic} />}
          </>
        )}
      </Await>
    </Page>
  );
}

function Replicas({ partition: { replicas, isr } }: { partition: Partition }): JSX.Element {
  return (
    <>
      {replicas.map((id) => (
        <Badge key={id} tone={isr.includes(id) ? "note" : "warning"}>
          {id}
          {!isr.includes(id) && " out of sync"}
        </Badge>
      ))}
    </>
  );
}

function Partitions({ name, topic }: Props): JSX.Element {
  return (
    <>
      <div class="toolbar">
        {!topic.internal && <Open dialog={<AddPartitions name={name} topic={topic} />}>Add partitions</Open>}
        <Open dialog={<Reassign topic={name} />}>Reassign</Open>
        <span class="muted">
          Topic id <span class="mono">{topic.id}</span>
        </span>
      </div>
      <Table
        label="Partitions"
        rows={topic.partitions}
        rowKey={(it) => it.partition}
        empty={<Empty title="The topic has no partitions" />}
        columns={[
          {
            title: "Partition",
            kind: "short",
            sort: (it) => it.partition,
            cell: (it) => <a href={href("topic", { name, partition: it.partition })}>Partition {it.partition}</a>,
          },
          {
            title: "Leader",
            sort: (it) => it.leader ?? -1,
            cell: (it) => it.leader ?? <Badge tone="failed">offline</Badge>,
          },
          {
            title: "Replicas",
            kind: "short",
            sort: (it) => it.isr.length - it.replicas.length,
            cell: (it) => <Replicas partition={it} />,
          },
          { title: "Start offset", kind: "number", cell: (it) => it.start ?? NONE },
          { title: "End offset", kind: "number", cell: (it) => it.end ?? NONE },
          { title: "Records", amount: (it) => distance(it.start, it.end) },
          { title: "Size on disk", amount: (it) => it.bytes, format: bytes },
        ]}
      />
    </>
  );
}

interface Consumer {
  id: string;
  state: string;
  partitions: number;
  knownLag: bigint;
  isLagComplete: boolean;
}

function summarizeGroups(offsets: GroupOffset[]): Consumer[] {
  const groups = new Map<string, Consumer>();

  for (const { group: id, state, committed, end } of offsets) {
    const group = groups.get(id) ?? { id, state, partitions: 0, knownLag: 0n, isLagComplete: true };
    const lag = end === 0 ? 0n : distance(committed, end);

    group.partitions += 1;
    group.knownLag += lag ?? 0n;
    group.isLagComplete &&= lag !== null;
    groups.set(id, group);
  }
  return [...groups.values()];
}

function Consumers({ name }: { name: string }): JSX.Element {
  const loaded = useLoad(name, (signal) => call<GroupOffsets>("topic-groups", { topics: [name] }, signal), 10);
  return (
    <Await loaded={loaded}>
      {({ offsets, unchecked }) => {
        const groups = summarizeGroups(offsets);
        return (
          <>
            {unchecked > 0 && <Notice tone="warning">{plural(unchecked, "group")} could not be checked.</Notice>}
            <Table
              label="Consumers"
              rows={groups}
              rowKey={(it) => it.id}
              sortBy="Group"
              empty={
                <Empty title="No group consumes this topic">
                  A group appears here when it is assigned a partition or commits an offset.
                </Empty>
              }
              columns={[
                { title: "Group", kind: "wide", sort: (it) => it.id, cell: (it) => <GroupLink id={it.id} /> },
                { title: "State", kind: "short", cell: (it) => <GroupState state={it.state} /> },
                { title: "Partitions", amount: (it) => it.partitions },
                {
                  title: "Lag",
                  kind: "number",
                  sort: (it) => Number(it.knownLag),
                  cell: (it) => lagText(it.isLagComplete ? it.knownLag : null, it.knownLag),
                },
              ]}
            />
          </>
        );
      }}
    </Await>
  );
}

function AddPartitions({ name, topic }: Props): JSX.Element {
  const [form, bind] = useForm({ partitions: String(topic.partitions.length + 1) });
  return (
    <Change title={`Add partitions to ${name}`} submit="Add partitions" words={words("topic alter", [name], form)}>
      <Field label="New partition count">
        <input type="number" required min={topic.partitions.length + 1} {...bind("partitions")} />
      </Field>
      <Notice tone="warning">
        Partitions cannot be removed again. Keys map to other partitions afterwards, which breaks their order.
      </Notice>
    </Change>
  );
}

function DeleteTopic({ name, topic }: Props): JSX.Element {
  const [form, bind] = useForm({ name: "" });
  const [size, records] = [sizeOf(topic), plural(recordsIn(topic.partitions), "record")];
  return (
    <Change
      title={`Delete ${name}`}
      submit="Delete topic"
      isDestructive
      isReady={form.name === name}
      words={words("topic delete", [name], { yes: true })}
      next={href("topics")}
    >
      <Notice tone="failed">
        This permanently deletes {isComplete(topic) ? records : "all records"} in{" "}
        {plural(topic.partitions.length, "partition")}
        {size !== null && ` (${bytes(size)} on disk)`}, the topic's configs, and every group's offsets for it.
      </Notice>
      <Field label="Type the topic's name to confirm">
        <input autocomplete="off" {...bind("name")} />
      </Field>
    </Change>
  );
}

function DeleteRecords({ name, topic }: Props): JSX.Element {
  const [form, bind] = useForm({ scope: "time", time: "", offset: "", partition: "", name: "" });
  const selected = topic.partitions.filter((it) => form.partition === "" || it.partition === Number(form.partition));
  const date = new Date(form.time);
  const before =
    { end: "end", offset: form.offset.trim(), time: Number.isNaN(date.getTime()) ? "" : `@${date.toISOString()}` }[
      form.scope
    ] ?? "";
  const below = (it: Partition): Partition =>
    /^\d+$/.test(before) && BigInt(before) < BigInt(it.end ?? 0) ? { ...it, end: before } : it;
  const beyond = /^\d+$/.test(before) && selected.find((it) => it.end !== null && BigInt(it.end) < BigInt(before));
  const amount = isComplete(topic) ? plural(recordsIn(selected.map(below)), "record") : "the records";
  const loss = {
    end: `all records (now ${amount})`,
    offset: `${amount} before that offset`,
    time: "every record before that time",
  }[form.scope];
  const deletesAll = {
    end: true,
    offset: before !== "" && selected.every((it) => below(it) === it),
    time: date.getTime() >= Date.now(),
  }[form.scope];
  return (
    <Change
      title={`Delete records from ${name}`}
      submit="Delete records"
      isDestructive
      isReady={before !== "" && !beyond && (!deletesAll || form.name === name)}
      done="Deleted the records"
      words={words("topic trim", [name], { before, partition: form.partition, yes: true })}
    >
      <div class="row">
        <Field label="Delete">
          <select {...bind("scope")}>
            <Options
              of={[
                ["time", "Before a time"],
                ["offset", "Before an offset"],
                ["end", "All records"],
              ]}
            />
          </select>
        </Field>
        {form.scope === "time" && (
          <Field label="Local time">
            <input type="datetime-local" step={1} required {...bind("time")} />
          </Field>
        )}
        {form.scope === "offset" && (
          <Field label="Offset">
            <input inputMode="numeric" pattern="\d+" required {...bind("offset")} />
          </Field>
        )}
        <Field label="Partition">
          <input type="number" min={0} max={topic.partitions.length - 1} placeholder="all" {...bind("partition")} />
        </Field>
      </div>
      {beyond && (
        <Notice tone="warning">
          Partition {beyond.partition} ends at offset {beyond.end}. Enter a lower offset, or select another partition.
        </Notice>
      )}
      {before && !beyond && (
        <Notice tone="failed">
          This permanently deletes {loss} in {plural(selected.length, "partition")} of <Name text={name} />, whether or
          not they were consumed.
        </Notice>
      )}
      {deletesAll && !beyond && (
        <Field label="Type the topic's name to confirm" hint="No record will be left.">
          <input autocomplete="off" {...bind("name")} />
        </Field>
      )}
    </Change>
  );
}
