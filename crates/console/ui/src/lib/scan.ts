// Drives a scan or a live tail. The server works for a moment per call and returns a cursor for the next.

import { useEffect, useRef, useState } from "preact/hooks";
import { call, events, toFailure } from "./api";
import type { PastedSchema } from "./pasted_schema";
import type { Failure, KafkaRecord, ScanPage } from "./types";

export type Start =
  "newest" | "oldest" | { offset: string } | { time: number } | { since: string } | { cursor: string };

export interface Query {
  topic: string;
  partition: number | null;
  from: Start;
  /** The end time, in milliseconds since the Unix epoch. */
  until: number | null;
  filter: string;
  /** The paths of the list's extra columns. */
  columns: string[];
  committed: boolean;
  formats: { key: string; value: string; proto: PastedSchema | null };
  /** Whether an export is merged by timestamp, as the list is. */
  merged?: boolean;
}

export interface ScanState {
  records: KafkaRecord[];
  isRunning: boolean;
  /** Where to continue; null at the end. */
  cursor: string | null;
  scanned: number;
  remaining: number;
  bytes: number;
  /** The offsets that a live tail passed over to keep up. */
  skipped: number;
  /** Why the scan stopped before it had a full page. */
  pause: string | null;
  waiting: string | null;
  /** Where a paused live tail continues. */
  since: string | null;
  warnings: string[];
  error: Failure | null;
}

export const PAGE_RECORDS = 50;
export const SHOWN_RECORDS_MAX = 1000;
const BUDGET_BYTES = 512 * 2 ** 20;
const BUDGET_MS = 60_000;
const TAIL_RECORDS = 200;
const TAIL_INTERVAL_MS = 1000;
const TAIL_DURATION_MS = 15 * 60_000;

const INITIAL: ScanState = {
  records: [],
  isRunning: true,
  cursor: null,
  scanned: 0,
  remaining: 0,
  bytes: 0,
  skipped: 0,
  pause: null,
  waiting: null,
  since: null,
  warnings: [],
  error: null,
};

type Update = (change: (state: ScanState) => Partial<ScanState>) => void;

export function fetchPage<T>(
  query: Query,
  from: Start,
  limit: number,
  output: string,
  signal: AbortSignal,
): Promise<ScanPage<T>> {
  return call("records", { ...query, from, limit, output }, signal);
}

/** Waits before a scan tries the same offsets again. */
export function backOff(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 500));
}

function progress(state: ScanState, page: ScanPage<unknown>): Partial<ScanState> {
  const warnings = [...new Set([...state.warnings, ...page.warnings])].slice(0, 20);
  return {
    scanned: state.scanned + Number(page.scannedOffsets),
    bytes: state.bytes + page.fetchedBytes,
    warnings,
    waiting: page.waiting,
    error: null,
  };
}

async function scanOnePage(query: Query, start: Start, update: Update, signal: AbortSignal): Promise<string | null> {
  let [from, found, bytes] = [start, 0, 0];
  for (const deadline = performance.now() + BUDGET_MS; bytes < BUDGET_BYTES && performance.now() < deadline; ) {
    const page = await fetchPage<KafkaRecord>(query, from, PAGE_RECORDS - found, "preview", signal);
    update((state) => ({
      ...progress(state, page),
      records: [...state.records, ...page.records].slice(-SHOWN_RECORDS_MAX),
      cursor: page.cursor,
      remaining: Number(page.remainingOffsets),
    }));
    found += page.records.length;
    if (page.cursor === null || found >= PAGE_RECORDS) return null;
    [from, bytes] = [{ cursor: page.cursor }, bytes + page.fetchedBytes];
    if (page.waiting) await backOff();
  }
  return "The scan used its budget of 512 MiB or one minute.";
}

/** Each round reads backward from the end to the previous round's end, and counts what it had no time or room for. */
async function tail(query: Query, start: string | null, update: Update, signal: AbortSignal): Promise<string | null> {
  let since = start;
  for (const deadline = performance.now() + TAIL_DURATION_MS; performance.now() < deadline && !signal.aborted; ) {
    const roundEnd = performance.now() + TAIL_INTERVAL_MS;
    try {
      const isFirst: boolean = since === null;
      const first: ScanPage<KafkaRecord> = await fetchPage(
        query,
        since === null ? "newest" : { since },
        PAGE_RECORDS,
        "preview",
        signal,
      );
      const pages = [first];
      for (
        let page = first, found = first.records.length;
        !isFirst &&
        page.cursor !== null &&
        !page.waiting &&
        found < PAGE_RECORDS &&
        performance.now() < roundEnd + TAIL_INTERVAL_MS;
      ) {
        page = await fetchPage(query, { cursor: page.cursor }, PAGE_RECORDS - found, "preview", signal);
        found += page.records.length;
        pages.push(page);
      }
      since = first.ends;
      for (const page of pages) update((state) => progress(state, page));
      update((state) => ({
        since: first.ends,
        records: [...pages.flatMap((it) => it.records), ...(isFirst ? [] : state.records)].slice(0, TAIL_RECORDS),
        skipped: state.skipped + (isFirst ? 0 : Number(pages.at(-1)?.remainingOffsets)),
      }));
    } catch (thrown) {
      const error = toFailure(thrown);
      if (["Usage", "Denied", "NotFound"].includes(error.exit)) throw thrown;
      update(() => ({ error }));
    }
    await new Promise((resolve) => setTimeout(resolve, Math.max(roundEnd - performance.now(), 100)));
  }
  return "The live tail stops after 15 minutes.";
}

export interface Scan extends ScanState {
  stop: () => void;
  /** Loads the next page, or continues the tail. */
  resume: () => void;
  restart: () => void;
}

/** Scans whenever the query or the cluster changes. A null query scans nothing. */
export function useScan(query: Query | null, isLive: boolean): Scan {
  const [state, setState] = useState(INITIAL);
  const running = useRef(new AbortController());
  const start = (cursor: string | null): void => {
    running.current.abort();
    running.current = new AbortController();
    const { signal } = running.current;
    const update: Update = (change) => void (signal.aborted || setState((old) => ({ ...old, ...change(old) })));
    update((old) => ({ ...(cursor === null ? INITIAL : old), isRunning: query !== null, pause: null, error: null }));
    if (query === null) return;
    (isLive
      ? tail(query, cursor, update, signal)
      : scanOnePage(query, cursor === null ? query.from : { cursor }, update, signal)
    ).then(
      (pause) => update(() => ({ isRunning: false, pause })),
      (error) => update(() => ({ isRunning: false, error: toFailure(error) })),
    );
  };
  const restart = (): void => start(null);
  // The query is compared by value.
  useEffect(() => {
    restart();
    events.addEventListener("changed", restart);
    return () => {
      running.current.abort();
      events.removeEventListener("changed", restart);
    };
  }, [JSON.stringify(query), isLive]);
  const stop = (): void => {
    running.current.abort();
    setState((old) => ({ ...old, isRunning: false, pause: "Stopped." }));
  };
  return { ...state, stop, resume: () => start(isLive ? state.since : state.cursor), restart };
}
