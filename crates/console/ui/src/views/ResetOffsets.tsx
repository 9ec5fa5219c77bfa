// Resets a group's offsets, after a preview.

import type { JSX } from "preact";
import { Await, Field, Name, Notice, Options } from "../components/basics";
import { Change } from "../components/dialogs";
import { Table } from "../components/Table";
import { query } from "../lib/api";
import { words } from "../lib/command";
import { distance, NONE, plural, sum } from "../lib/format";
import { useForm, useLoad, useSettled } from "../lib/hooks";
import type { Group, Int } from "../lib/types";

interface Move {
  topic: string;
  partition: number;
  from: Int | null;
  to: Int;
}

const TARGETS: [string, string][] = [
  ["to-earliest", "Earliest"],
  ["to-latest", "Latest"],
  ["to-timestamp", "A time"],
  ["to-offset", "An offset"],
  ["shift-by", "Shift by"],
];

export function ResetOffsets({ group }: { group: Group }): JSX.Element {
  const [form, bind] = useForm({ target: "to-earliest", time: "", number: "", topic: "", partitions: "" });
  const date = new Date(form.time);
  const values: Record<string, string | true> = {
    "to-earliest": true,
    "to-latest": true,
    "to-timestamp": Number.isNaN(date.getTime()) ? "" : date.toISOString(),
  };
  const value = values[form.target] ?? form.number.trim();
  const partitions = form.partitions.replace(/\s/g, "");
  const options = { topic: form.topic && form.topic + (partitions && `:${partitions}`), [form.target]: value };
  const dryRun = JSON.stringify(words("group reset-offsets", [group.group], { ...options, "dry-run": true }));
  const isCurrent = useSettled(dryRun) === dryRun;
  const preview = useLoad(value && isCurrent ? dryRun : null, (signal) =>
    query<{ moves: Move[] }>(JSON.parse(dryRun), signal),
  );
  return (
    <Change
      title={`Reset the offsets of ${group.group}`}
      submit="Reset offsets"
      isDestructive
      isReady={preview.data !== undefined}
      done="Reset the offsets"
      words={words("group reset-offsets", [group.group], { ...options, yes: true })}
    >
      {group.members.length > 0 && (
        <Notice tone="warning">
          The group has {plural(group.members.length, "member")}. Stop them first, or the coordinator rejects the reset.
        </Notice>
      )}
      <div class="row">
        <Field label="Reset to">
          <select {...bind("target")}>
            <Options of={TARGETS} />
          </select>
        </Field>
        {form.target === "to-timestamp" && (
          <Field label="Local time">
            <input type="datetime-local" step={1} required {...bind("time")} />
          </Field>
        )}
        {!(form.target in values) && (
          <Field label={form.target === "to-offset" ? "Offset" : "Records; negative goes back"}>
            <input required {...bind("number")} />
          </Field>
        )}
      </div>
      <div class="row">
        <Field label="Topic">
          <select {...bind("topic")}>
            <Options of={[["", "All topics"], ...new Set(group.offsets.map((it) => it.topic))]} />
          </select>
        </Field>
        {form.topic && (
          <Field label="Partitions">
            <input placeholder="all, or 0,1" {...bind("partitions")} />
          </Field>
        )}
      </div>
      {value && <Await loaded={preview}>{({ moves }) => <Preview moves={moves} />}</Await>}
    </Change>
  );
}

function Preview({ moves }: { moves: Move[] }): JSX.Element {
  const [skipped, repeated] = [
    sum(moves.map((it) => distance(it.from, it.to))),
    sum(moves.map((it) => distance(it.to, it.from))),
  ];
  const added = moves.filter((it) => it.from === null).length;
  return (
    <>
      <Notice tone={skipped > 0n || added > 0 ? "failed" : "warning"}>
        The group will skip {plural(skipped, "record")} and read {plural(repeated, "record")} again.
        {added > 0 &&
          ` In ${plural(added, "partition")} without a committed offset, it will also skip all records before the new offset.`}
      </Notice>
      <Table
        label="Preview"
        rows={moves}
        pageSize={6}
        rowKey={(it) => `${it.topic} ${it.partition}`}
        empty={null}
        columns={[
          { title: "Partition", cell: (it) => <Name text={`${it.topic}-${it.partition}`} /> },
          { title: "Now", kind: "number", cell: (it) => it.from ?? NONE },
          { title: "After", kind: "number", cell: (it) => it.to },
        ]}
      />
    </>
  );
}
