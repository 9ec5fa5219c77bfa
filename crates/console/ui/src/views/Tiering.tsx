// A tiered topic: what is on the brokers' disks, what is in remote storage, and what has not been copied yet.

import type { JSX } from "preact";
import { Await, Empty, Notice, Stats } from "../components/basics";
import { Table } from "../components/Table";
import { run } from "../lib/api";
import { words } from "../lib/command";
import { bytes, count, distance, NONE, plural, sum } from "../lib/format";
import { useLoad } from "../lib/hooks";
import type { TieredPartition, Topic } from "../lib/types";

function copyLag({ last_copied_offset, start_offset, end_offset }: TieredPartition): bigint | null {
  const lag = distance(last_copied_offset ?? start_offset, end_offset);
  return lag && last_copied_offset !== null ? lag - 1n : lag;
}

export function Tiering({ name, topic }: { name: string; topic: Topic }): JSX.Element {
  const loaded = useLoad(name, (signal) => run<TieredPartition[]>(words("tier status", [name], {}), signal), 15);
  const localBytes = new Map(topic.partitions.map((it) => [it.partition, it.bytes]));
  return (
    <Await loaded={loaded}>
      {({ result: rows, warnings }) => {
        const missing = Number(sum(rows.map((it) => it.missing_offsets)));
        return (
          <>
            {warnings[0] && <Notice tone="warning">{warnings[0]}</Notice>}
            {missing > 0 && (
              <Notice tone="warning">
                Consumers cannot read {plural(missing, "offset")}, because no remote segment is known for them.
              </Notice>
            )}
            <Stats
              items={[
                ["Remote size", bytes(Number(sum(rows.map((it) => it.remote_bytes))))],
                ["Remote segments", count(sum(rows.map((it) => it.remote_segments)))],
                ["Records not copied", count(sum(rows.map(copyLag)))],
              ]}
            />
            <Table
              label="Tiered partitions"
              rows={rows}
              rowKey={(it) => it.partition}
              empty={<Empty title="The topic has no partitions" />}
              columns={[
                { title: "Partition", kind: "short", sort: (it) => it.partition, cell: (it) => it.partition },
                { title: "Start offset", kind: "number", cell: (it) => it.start_offset ?? NONE },
                { title: "Local start", kind: "number", cell: (it) => it.local_start_offset ?? NONE },
                { title: "Not copied", amount: copyLag },
                { title: "Size on disk", amount: (it) => localBytes.get(it.partition) ?? null, format: bytes },
                { title: "Remote size", amount: (it) => it.remote_bytes, format: bytes },
              ]}
            />
          </>
        );
      }}
    </Await>
  );
}
