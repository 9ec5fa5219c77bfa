// The record browser: where to start, the filter, and the list.

import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Empty, Field, Meter, Notice, Options, Problem, Prose, Toggle } from "../components/basics";
import { Open } from "../components/dialogs";
import { bytes, capitalize, count, plural, time, visible } from "../lib/format";
import { navigate, type Parameters, parameter, withParameters } from "../lib/router";
import { type Query, type Scan, SHOWN_RECORDS_MAX, type Start, useScan } from "../lib/scan";
import type { KafkaRecord, Payload } from "../lib/types";
import { Export } from "./Export";
import { Produce } from "./Produce";
import { RecordDetail } from "./RecordDetail";

const STARTS: [string, string][] = [
  ["", "Newest"],
  ["live", "Live tail"],
  ["oldest", "Oldest"],
  ["offset", "Offset"],
  ["time", "Time"],
];
const FORMATS: [string, string][] = [
  ["", "Detect"],
  ["text", "Text"],
  ["hex", "Hex"],
  ["integer", "Integer"],
];
const FILTER_EXAMPLES: [string, string][] = [
  ["timeout", "text anywhere, ignoring case"],
  ['"connection reset"', "a phrase"],
  ["key = user-42", "an exact key"],
  ["value:refund", "text in the value"],
  ["value.order.total > 100", "a JSON path"],
  ["header.source = web", "a header"],
  ["key ~ ^eu-\\d+$", "a regular expression"],
  ["value = null", "tombstones"],
  ["(eu or us) and not test", "combinations"],
];

/** The start in the URL; null while its offset or time is missing. */
function readStart(): Start | null {
  const [from, at] = [parameter("from"), parameter("at")];
  if (from === "offset") return at ? { offset: at } : null;
  if (from === "time") return /^\d{1,15}$/.test(at) ? { time: Number(at) } : null;
  return from === "oldest" ? from : "newest";
}

export function Records({
  name,
  partitions,
  isInternal,
}: {
  name: string;
  partitions: number;
  isInternal: boolean;
}): JSX.Element {
  const [from, isLive] = [readStart(), parameter("from") === "live"];
  const formats = { key: parameter("keys") || "auto", value: parameter("values") || "auto" };
  const partition = parameter("partition") ? Number(parameter("partition")) : null;
  const query: Query | null = from && {
    topic: name,
    partition,
    from,
    filter: parameter("filter"),
    committed: parameter("committed") !== "",
    formats,
  };
  const scan = useScan(query, isLive);
  const isUnrestricted = from === "newest" && partition === null && !query?.filter && !query?.committed;
  const isEmpty =
    query && scan.records.length === 0 && !scan.error && (isLive ? scan.isRunning : !scan.isRunning && !scan.pause);
  return (
    <>
      <Controls partitions={partitions} onRepeat={scan.restart} />
      {scan.error && <Problem error={scan.error} />}
      {scan.waiting && (
        <Notice tone="warning">
          <Prose text={capitalize(scan.waiting)} />
        </Notice>
      )}
      {scan.warnings[0] && (
        <Notice tone="warning">
          {scan.warnings.map((it) => (
            <p key={it}>
              <Prose text={capitalize(it)} />
            </p>
          ))}
        </Notice>
      )}
      {query ? (
        <Progress scan={scan} query={query} isLive={isLive} />
      ) : (
        <Empty title={`Enter ${parameter("from") === "time" ? "a time" : "an offset"} to start from`} />
      )}
      <div class={parameter("open") ? "split" : undefined}>
        {parameter("open") && <RecordDetail topic={name} position={parameter("open")} formats={formats} />}
        <div>
          {scan.records.length > 0 && <List records={scan.records} />}
          {isEmpty && (
            <Empty
              title={
                isLive ? "Waiting for records…" : isUnrestricted ? "This topic has no records" : "No records match"
              }
            >
              {!isUnrestricted && !isLive && <p>Change the filter, the partition or the start.</p>}
              {query.filter && !isLive && <FilterExamples />}
              {isUnrestricted && !isInternal && (
                <Open class="primary" dialog={<Produce name={name} partitions={partitions} />}>
                  Produce a record
                </Open>
              )}
            </Empty>
          )}
          {!scan.isRunning && scan.cursor !== null && scan.records.length > 0 && (
            <div class="more">
              <button type="button" onClick={scan.resume}>
                Load more
              </button>
              {scan.records.length === SHOWN_RECORDS_MAX && (
                <span class="muted">The list keeps the last {count(SHOWN_RECORDS_MAX)} loaded records.</span>
              )}
            </div>
          )}
        </div>
      </div>
    </>
  );
}

function Controls({ partitions, onRepeat }: { partitions: number; onRepeat: () => void }): JSX.Element {
  const [from, at, applied] = [parameter("from"), parameter("at"), parameter("filter")];
  const [filter, setFilter] = useState(applied);
  const [offset, setOffset] = useState(at);
  useEffect(() => setFilter(applied), [applied]);
  useEffect(() => setOffset(at), [at]);
  const apply = (changes: Parameters): void => {
    const url = withParameters({ filter, at: from === "offset" ? offset : at, ...changes });
    if (url === withParameters({})) onRepeat();
    else navigate(url);
  };
  const select = (label: string, name: string, options: [string, string][]): JSX.Element => (
    <Field label={label}>
      <select
        value={parameter(name)}
        onInput={({ currentTarget: { value } }) =>
          apply(name === "from" ? { from: value, at: null } : { [name]: value })
        }
      >
        <Options of={options} />
      </select>
    </Field>
  );
  const submit = (event: Event): void => {
    event.preventDefault();
    apply({});
  };
  return (
    <form class="controls" onSubmit={submit}>
      <div class="row">
        {select("Start", "from", STARTS)}
        {from === "offset" && (
          <Field label="From offset">
            <input inputMode="numeric" value={offset} onInput={(event) => setOffset(event.currentTarget.value)} />
          </Field>
        )}
        {from === "time" && (
          <Field label="From local time">
            <input
              type="datetime-local"
              step={1}
              value={at && time(at).slice(0, 19).replace(" ", "T")}
              onChange={({ currentTarget: { value } }) =>
                new Date(value).getTime() >= 0 && apply({ at: new Date(value).getTime() })
              }
            />
          </Field>
        )}
        {partitions <= 200 ? (
          select("Partition", "partition", [
            ["", "All"],
            ...Array.from({ length: partitions }, (_, it): [string, string] => [`${it}`, `${it}`]),
          ])
        ) : (
          <Field label="Partition">
            <input
              type="number"
              min={0}
              max={partitions - 1}
              placeholder="All"
              defaultValue={parameter("partition")}
              onChange={(event) => apply({ partition: event.currentTarget.value })}
            />
          </Field>
        )}
        <div class="filter">
          <Field label="Filter">
            <input
              type="search"
              class="mono"
              spellcheck={false}
              placeholder="text, key = a, value.total > 100"
              value={filter}
              onInput={(event) => setFilter(event.currentTarget.value)}
              onKeyDown={({ key }) => key === "ArrowDown" && document.querySelector<HTMLElement>(".records a")?.focus()}
            />
          </Field>
          <button type="submit">Search</button>
        </div>
      </div>
      <details open={["keys", "values", "committed"].some(parameter) || undefined}>
        <summary>Formats, isolation and filter examples</summary>
        <div class="row">
          {select("Key format", "keys", FORMATS)}
          {select("Value format", "values", FORMATS)}
          <Toggle name="committed" label="Hide aborted and open transactions" />
        </div>
        <FilterExamples />
      </details>
    </form>
  );
}

function FilterExamples(): JSX.Element {
  return (
    <dl class="examples">
      {FILTER_EXAMPLES.map(([example, meaning]) => (
        <div key={example}>
          <dt>
            <code>{example}</code>
          </dt>
          <dd>{meaning}</dd>
        </div>
      ))}
    </dl>
  );
}

function Progress({ scan, query, isLive }: { scan: Scan; query: Query; isLive: boolean }): JSX.Element {
  const total = Math.round(scan.scanned + scan.remaining);
  const shown = plural(scan.records.length, "record");
  const searched = `${count(Math.round(scan.scanned))} of ${plural(total, "offset")} searched, ${bytes(scan.bytes)} read`;
  const skipped = scan.skipped > 0 ? ` · ${plural(scan.skipped, "offset")} skipped to keep up` : "";
  return (
    <div class="scan">
      {isLive && scan.isRunning && <span class="pulse" aria-hidden="true" />}
      {!isLive && query.filter && <Meter value={scan.scanned / total} label="Scan progress" />}
      <span class="muted" role={isLive ? undefined : "status"}>
        {isLive
          ? `Live · ${shown}${skipped}`
          : query.filter
            ? `${shown} · ${searched}`
            : scan.isRunning
              ? "Loading…"
              : `${shown}, ${query.from === "newest" ? "newest" : "oldest"} first`}
        {scan.pause && ` · ${scan.pause}`}
      </span>
      <div class="actions">
        {scan.isRunning && (
          <button type="button" class="small" onClick={scan.stop}>
            {isLive ? "Pause" : "Stop"}
          </button>
        )}
        {(scan.pause || (scan.error && !scan.isRunning && scan.cursor !== null)) && (
          <button type="button" class="small" onClick={scan.resume}>
            Continue
          </button>
        )}
        <Open class="small" readsOnly dialog={<Export query={query} />}>
          Export
        </Open>
      </div>
    </div>
  );
}

function Preview({ payload }: { payload: Payload }): JSX.Element {
  if (payload.format === "null" || payload.text === "")
    return <span class="muted">{payload.format === "null" ? "null" : "empty"}</span>;
  const text = payload.format === "hex" ? payload.text.replace(/../g, "$& ") : visible(payload.text);
  return (
    <>
      {["hex", "avro", "protobuf"].includes(payload.format) && <span class="badge note">{payload.format}</span>}
      <bdi dir="ltr">
        {text}
        {payload.truncated && "…"}
      </bdi>
    </>
  );
}

function List({ records }: { records: KafkaRecord[] }): JSX.Element {
  const open = parameter("open");
  const row = (record: KafkaRecord): JSX.Element => {
    const position = `${record.partition}:${record.offset}`;
    const url = withParameters({ open: position });
    const select = (event: Event): void =>
      void ((event.target as Element).closest("a") || getSelection()?.toString() || navigate(url));
    return (
      <tr key={position} class={position === open ? "selected" : undefined} onClick={select}>
        <td class="short muted">{time(record.timestamp)}</td>
        <td class="number">{record.partition}</td>
        <td class="number">
          <a href={url} aria-label={`Offset ${record.offset} of partition ${record.partition}`}>
            {record.offset}
          </a>
        </td>
        <td class="key">
          <Preview payload={record.key} />
        </td>
        <td class="value">
          <Preview payload={record.value} />
        </td>
      </tr>
    );
  };
  return (
    <div class="table">
      <div class="scroll">
        <table class="records" aria-label="Records">
          <thead>
            <tr>
              <th scope="col">Timestamp</th>
              <th scope="col" class="number">
                Partition
              </th>
              <th scope="col" class="number">
                Offset
              </th>
              <th scope="col">Key</th>
              <th scope="col">Value</th>
            </tr>
          </thead>
          <tbody onKeyDown={moveWithArrows}>{records.map(row)}</tbody>
        </table>
      </div>
    </div>
  );
}

/** The arrow keys select the previous or the next record. */
function moveWithArrows(event: KeyboardEvent): void {
  const row = (event.target as Element).closest("tr");
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key]?.querySelector(
    "a",
  );
  if (!next) return;
  event.preventDefault();
  next.focus();
  if (parameter("open")) navigate(next.getAttribute("href") ?? "", "replace");
}
