// The mirrors of other clusters: what each has copied, and what needs attention.

import type { JSX } from "preact";
import {
  Await,
  Badge,
  Empty,
  Name,
  Notice,
  Page,
  Prose,
  Search,
  Section,
  Stats,
  searched,
  type Tone,
  TopicLink,
} from "../components/basics";
import { Table } from "../components/Table";
import { call } from "../lib/api";
import { count, distance, duration, NONE, sum } from "../lib/format";
import { useConsole, useLoad } from "../lib/hooks";
import type { Mirror, MirrorPartition, MirrorTopic } from "../lib/types";

const TONES: Record<MirrorPartition["state"], Tone> = {
  copying: "good",
  verifying: "note",
  waiting: "warning",
  paused: "warning",
  stopped: "failed",
  promoted: "note",
  unknown: "failed",
};

/** Null after the promotion, and if a partition's lag is unknown. */
function lagOffsets({ is_promoted, partitions }: MirrorTopic): bigint | null {
  const lags = partitions.map((it) => distance(it.high_watermark, it.source_end));
  return is_promoted || lags.includes(null) ? null : sum(lags);
}

function lagSeconds({ is_promoted, partitions }: MirrorTopic): number | null {
  if (is_promoted || partitions.some((it) => it.state === "unknown")) return null;
  return Math.round(partitions.reduce((longest, it) => Math.max(longest, it.lag_ms), 0) / 1000);
}

function States({ partitions }: { partitions: MirrorPartition[] }): JSX.Element {
  const states = [...new Set(partitions.map((it) => it.state))];
  return (
    <>
      {states.map((state) => (
        <Badge key={state} tone={TONES[state]}>
          {states.length > 1 && `${count(partitions.filter((it) => it.state === state).length)} `}
          {state}
        </Badge>
      ))}
    </>
  );
}

function MirrorSection({ mirror }: { mirror: Mirror }): JSX.Element {
  const sync = mirror.state === "promoted" ? null : mirror.sync;
  const groups = (state: string): string =>
    sync ? count(Object.values(sync.groups).filter((it) => it.state === state).length) : NONE;
  const notices = (texts: string[], tone: Tone): JSX.Element[] =>
    texts.map((text) => (
      <Notice key={text} tone={tone}>
        <Prose text={text} />
      </Notice>
    ));

  return (
    <Section title={mirror.name}>
      <Stats
        items={[
          ["State", mirror.state],
          ["Source", <Name key="source" text={mirror.source} />],
          ["Groups copied", groups("synced")],
          ["Groups moved here", groups("moved")],
          [
            "Age of group offsets",
            sync?.offsets_age_ms == null ? NONE : duration(Math.round(sync.offsets_age_ms / 1000)),
          ],
        ]}
      />
      {notices(mirror.problems, "failed")}
      {notices(mirror.warnings, "warning")}
      <Table
        label={`Topics of ${mirror.name}`}
        rows={searched(mirror.topics, (it) => it.topic)}
        rowKey={(it) => it.topic}
        sortBy="Topic"
        empty={<Empty title="No topic of the source matches yet" />}
        columns={[
          { title: "Topic", sort: (it) => it.topic, cell: (it) => <TopicLink name={it.topic} /> },
          { title: "State", cell: (it) => <States partitions={it.partitions} /> },
          { title: "Partitions", amount: (it) => it.partitions.length },
          { title: "Lag", amount: lagOffsets },
          { title: "Lag time", amount: lagSeconds, format: duration },
          { title: "Lost offsets", amount: (it) => sum(it.partitions.map((partition) => partition.lost_offsets)) },
        ]}
      />
    </Section>
  );
}

export function Mirrors(): JSX.Element {
  const loaded = useLoad("mirrors", (signal) => call<Mirror[]>("mirrors", {}, signal), 3);
  if (useConsole().ottla === false)
    return (
      <Page title="Mirrors">
        <Empty title="Only Ottla can hold a mirror">Open the console of the cluster that has the copy.</Empty>
      </Page>
    );

  return (
    <Page title="Mirrors">
      <Await loaded={loaded} needs="DescribeConfigs on the cluster">
        {(mirrors) =>
          mirrors.length === 0 ? (
            <Empty title="No mirrors">
              <Prose text="`ottla mirror create` copies another cluster's topics with their offsets." />
            </Empty>
          ) : (
            <>
              <div class="toolbar">
                <Search label="Search topics" />
              </div>
              {mirrors.map((mirror) => (
                <MirrorSection key={mirror.name} mirror={mirror} />
              ))}
            </>
          )
        }
      </Await>
    </Page>
  );
}
