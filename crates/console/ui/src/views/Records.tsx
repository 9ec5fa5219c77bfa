// The record browser: turns the URL into a scan, and shows its progress and its records.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Empty, Meter, Notice, Problem, Prose } from "../components/basics";
import { Open } from "../components/dialogs";
import { bytes, capitalize, count, plural } from "../lib/format";
import { loadSchema } from "../lib/pasted_schema";
import { parameter } from "../lib/router";
import { type Query, type Scan, SHOWN_RECORDS_MAX, type Start, useScan } from "../lib/scan";
import { Export } from "./Export";
import { Produce } from "./Produce";
import { FilterExamples, RecordControls } from "./RecordControls";
import { RecordDetail } from "./RecordDetail";
import { RecordList } from "./RecordList";
import { ResendRecords } from "./Resend";

function readTime(name: string): number | null {
  return /^\d{1,15}$/.test(parameter(name)) ? Number(parameter(name)) : null;
}

function readFormats(topic: string): Query["formats"] {
  const proto = loadSchema(topic);
  const key = parameter("keys") || (proto?.keyMessage ? "protobuf" : "auto");
  const value = parameter("values") || (proto ? "protobuf" : "auto");

  return { key, value, proto };
}

/** The start in the URL; null while its offset or time is missing. */
function readStart(): Start | null {
  const [from, at] = [parameter("from"), parameter("at")];
  if (from === "offset") return at ? { offset: at } : null;
  if (from === "time") {
    const time = readTime("at");
    return time === null ? null : { time };
  }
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
  const [, setSchemaVersion] = useState(0);
  const formats = readFormats(name);
  const until = isLive ? null : readTime("until");
  const columns = (parameter("columns").match(/(?:"[^"]*"|[^,])+/g) ?? []).map((it) => it.trim()).filter(Boolean);
  const partition = parameter("partition") ? Number(parameter("partition")) : null;
  const query: Query | null = from && {
    topic: name,
    partition,
    from,
    until,
    filter: parameter("filter"),
    columns,
    committed: parameter("committed") !== "",
    formats,
  };
  const scan = useScan(query, isLive);
  const isUnrestricted =
    from === "newest" && partition === null && until === null && !query?.filter && !query?.committed;
  const isEmpty =
    query && scan.records.length === 0 && !scan.error && (isLive ? scan.isRunning : !scan.isRunning && !scan.pause);
  return (
    <>
      <RecordControls
        topic={name}
        partitions={partitions}
        onRepeat={scan.restart}
        onSchemaSaved={() => setSchemaVersion((it) => it + 1)}
      />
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
          {scan.records.length > 0 && <RecordList records={scan.records} columns={columns} />}
          {isEmpty && (
            <Empty
              title={
                isLive ? "Waiting for records…" : isUnrestricted ? "This topic has no records" : "No records match"
              }
            >
              {!isUnrestricted && !isLive && <p>Change the filter, the partition, the start or the end time.</p>}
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

function Progress({ scan, query, isLive }: { scan: Scan; query: Query; isLive: boolean }): JSX.Element {
  const total = Math.round(scan.scanned + scan.remaining);
  const shown = plural(scan.records.length, "record");
  const searched = `${count(Math.round(scan.scanned))} of ${plural(total, "offset")} searched, ${bytes(scan.bytes)} read`;
  const [first] = scan.records;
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
        {first && !isLive && (
          <Open class="small" dialog={<ResendRecords query={query} sample={[first.partition, first.offset]} />}>
            Resend
          </Open>
        )}
        <Open class="small" readsOnly dialog={<Export query={query} />}>
          Export
        </Open>
      </div>
    </div>
  );
}
