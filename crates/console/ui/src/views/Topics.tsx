// The list of topics.

import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import {
  Await,
  Badge,
  Empty,
  Field,
  Incomplete,
  Notice,
  Page,
  Search,
  searched,
  Toggle,
  TopicLink,
} from "../components/basics";
import { Change, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { call } from "../lib/api";
import { lines, words } from "../lib/command";
import { approximate, bytes, count, distance, NONE } from "../lib/format";
import { useForm, useLoad, usePrevious } from "../lib/hooks";
import { href, parameter } from "../lib/router";
import type { TopicSummary, Topics } from "../lib/types";

/** Records per second by topic, from the end offsets of two snapshots. */
export function topicRates(before: Topics | undefined, now: Topics | undefined): Map<string, number> {
  if (!before || !now || now.atMs <= before.atMs) return new Map();
  const ends = new Map(before.topics.map((it) => [it.name, it.end]));
  const added = now.topics.map((it) => [it.name, distance(ends.get(it.name) ?? null, it.end)] as const);
  return new Map(
    added.filter(([, it]) => it !== null).map(([name, it]) => [name, (Number(it) * 1000) / (now.atMs - before.atMs)]),
  );
}

function State({ topic }: { topic: TopicSummary }): JSX.Element | null {
  if (topic.offline > 0) return <Badge tone="failed">{count(topic.offline)} offline</Badge>;
  if (topic.underReplicated > 0) return <Badge tone="warning">{count(topic.underReplicated)} under-replicated</Badge>;
  return topic.internal ? <Badge>internal</Badge> : null;
}

export function TopicList(): JSX.Element {
  // The names come first, because offsets and sizes take seconds on a large cluster.
  const names = useLoad("names", (signal) => call<Topics>("topics", { statistics: false }, signal));
  const full = useLoad(names.data ? "full" : null, (signal) => call<Topics>("topics", { statistics: true }, signal), 3);
  const previous = usePrevious(full.data);
  const rates = useMemo(() => topicRates(previous, full.data), [previous, full.data]);
  return (
    <Page
      title="Topics"
      actions={
        <Open class="primary" dialog={<CreateTopic />}>
          Create topic
        </Open>
      }
    >
      <div class="toolbar">
        <Search label="Search topics" />
        <Toggle name="internal" label="Internal topics" />
      </div>
      <Await loaded={{ data: full.data ?? names.data, error: names.data ? full.error : names.error }}>
        {({ topics, errors }) => (
          <>
            <Incomplete errors={errors} />
            <Table
              label="Topics"
              rows={searched(topics, (it) => it.name).filter((it) => !it.internal || parameter("internal"))}
              rowKey={(it) => it.name}
              sortBy="Name"
              empty={<Empty title="No topics">Create one. Topics that you may not describe are not listed.</Empty>}
              columns={[
                {
                  title: "Name",
                  kind: "wide",
                  sort: (it) => it.name,
                  cell: (it) => (
                    <>
                      <TopicLink name={it.name} /> <State topic={it} />
                    </>
                  ),
                },
                { title: "Partitions", amount: (it) => it.partitions },
                { title: "Replicas", amount: (it) => it.replicas },
                { title: "Records", amount: (it) => it.records },
                {
                  title: "Records/s",
                  amount: (it) => rates.get(it.name),
                  format: (it) => (it == null ? NONE : approximate(it)),
                },
                { title: "Size on disk", amount: (it) => it.bytes, format: bytes },
              ]}
            />
          </>
        )}
      </Await>
    </Page>
  );
}

export function CreateTopic(): JSX.Element {
  const [form, bind] = useForm({ name: "", partitions: "", replicas: "", retention: "", cleanup: "", configs: "" });
  const config = [
    form.retention && `retention.ms=${form.retention}`,
    form.cleanup && `cleanup.policy=${form.cleanup}`,
  ].filter(Boolean);
  const keyOf = (line: string): string => line.split("=")[0]?.trim() ?? "";
  const repeated = config.map(keyOf).find((key) => lines(form.configs).map(keyOf).includes(key));
  const name = form.name.trim();
  const options = {
    partitions: form.partitions,
    "replication-factor": form.replicas,
    config: [...config, ...lines(form.configs)],
  };
  return (
    <Change
      title="Create a topic"
      submit="Create"
      isReady={!repeated}
      words={words("topic create", [name], options)}
      done={`Created ${name}`}
      next={href("topic", { name })}
    >
      <Field label="Name">
        <input required {...bind("name")} />
      </Field>
      <div class="row">
        <Field label="Partitions">
          <input type="number" min={1} placeholder="default" {...bind("partitions")} />
        </Field>
        <Field label="Replication factor">
          <input type="number" min={1} placeholder="default" {...bind("replicas")} />
        </Field>
      </div>
      <div class="row">
        <Field label="Retention" hint="Such as 12h or 7d; -1 is unlimited.">
          <input
            placeholder="default"
            pattern="-1|.*[A-Za-z]\s*"
            title="A time with its unit, such as 7d, or -1"
            {...bind("retention")}
          />
        </Field>
        <Field label="Cleanup policy">
          <select {...bind("cleanup")}>
            <option value="">default</option>
            <option>delete</option>
            <option>compact</option>
            <option>compact,delete</option>
          </select>
        </Field>
      </div>
      <Field label="Other configs" hint="One key=value per line.">
        <textarea class="mono" rows={2} {...bind("configs")} />
      </Field>
      {repeated && <Notice tone="warning">{repeated} is set twice. Remove one.</Notice>}
    </Change>
  );
}
