// Sends records again: to the same topic, to another one, or from a dead-letter topic back to where they came from.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Field, Notice, Options } from "../components/basics";
import { Dialog } from "../components/dialogs";
import { ApiError, call, events, toFailure } from "../lib/api";
import { capitalize, count, plural } from "../lib/format";
import { useForm, useLoad } from "../lib/hooks";
import { backOff, type Query, type Start } from "../lib/scan";
import type { Failure, Int, KafkaRecord } from "../lib/types";

/** The headers in which Spring, Kafka Connect, Kafka Streams and share groups name a dead letter's original topic. */
const ORIGIN_HEADERS = [
  "kafka_dlt-original-topic",
  "kafka_original-topic",
  "__connect.errors.topic",
  "__streams.errors.topic",
  "__dlq.errors.topic",
];
const MODES: [string, string][] = [
  ["copy", "Copy, with all headers"],
  ["redrive", "Redrive dead letters"],
];
const LIMITS = [100, 1000, 10_000, 100_000];
const PAGE_RECORDS = 1000;
const DURATION_MAX_MS = 10 * 60_000;

interface Sent {
  sent: number;
  /** The records that a redrive left out. */
  skipped: number;
  error: Failure | null;
  cursor: string | null;
  warnings: string[];
  waiting?: string | null;
}

interface Destination {
  target: string;
  redrive: boolean;
}

interface Totals {
  sent: number;
  skipped: number;
  warnings: Set<string>;
}

function originOf(record: KafkaRecord | undefined): string | undefined {
  return record?.headers.find(([name]) => ORIGIN_HEADERS.includes(name.text))?.[1].text;
}

function summarize({ sent, skipped, warnings }: Totals, target: string, stop: string | null): string[] {
  const caveat = [...warnings].some((it) => /^(skipped|partition)/.test(it)) ? ", but perhaps not all:" : "";
  const rest = stop === null ? caveat : `, but not all: ${stop}`;
  const others = skipped > 0 ? [`Skipped ${plural(skipped, "record")}: not a dead letter of ${target}, or empty`] : [];

  return [
    `Sent ${plural(sent, "record")} to ${target}${rest}`,
    ...[...warnings].slice(0, 5).map(capitalize),
    ...others,
  ];
}

/** Sends one page at a time, and returns why it stopped early. A failed page is not retried, which could duplicate it. */
async function sendAll(
  [query, destination, limit]: [Query, Destination, number],
  totals: Totals,
  report: (waiting: string | null) => void,
  closed: AbortSignal,
): Promise<string | null> {
  const deadline = performance.now() + DURATION_MAX_MS;
  let from: Start = query.from;

  while (!closed.aborted) {
    if (totals.sent >= limit) return `the limit is ${plural(limit, "record")}`;
    if (performance.now() >= deadline) return "the limit is 10 minutes";

    const scan = { ...query, from, limit: Math.min(limit - totals.sent, PAGE_RECORDS), output: "ndjson" };
    const page: Sent = await call("resend", { ...destination, selection: { scan } });

    totals.sent += page.sent;
    totals.skipped += page.skipped;
    for (const warning of page.warnings) totals.warnings.add(warning);

    if (page.error) throw new ApiError(page.error);
    if (page.cursor === null) return null;

    from = { cursor: page.cursor };
    report(page.waiting ?? null);
    if (page.waiting) await backOff();
  }
  return "the dialog was closed";
}

function DestinationFields({ bind, isRedrive }: FieldsProps): JSX.Element {
  const hint = isRedrive
    ? "Sends only the records whose headers name this topic as their origin, without their error headers."
    : "Keys, values and headers stay exactly the same.";

  return (
    <>
      <Field label="To topic" hint="Records get new timestamps, and their keys select the partitions.">
        <input required spellcheck={false} {...bind("target")} />
      </Field>
      <Field label="Mode" hint={hint}>
        <select {...bind("mode")}>
          <Options of={MODES} />
        </select>
      </Field>
    </>
  );
}

interface FieldsProps {
  bind: ReturnType<typeof useForm<"target" | "mode">>[1];
  isRedrive: boolean;
}

export function ResendRecord({ topic, record }: { topic: string; record: KafkaRecord }): JSX.Element {
  const origin = originOf(record);
  const [form, bind] = useForm({ target: origin ?? topic, mode: origin ? "redrive" : "copy" });
  const { transaction } = record.batch;

  const send = async (): Promise<string[]> => {
    const target = form.target.trim();
    const selection = { record: { topic, partition: record.partition, offset: String(record.offset) } };
    const result = await call<Sent>("resend", { target, redrive: form.mode === "redrive", selection });

    if (result.error) throw new ApiError(result.error);
    events.dispatchEvent(new Event("changed"));
    return summarize({ ...result, warnings: new Set(result.warnings) }, target, null);
  };

  return (
    <Dialog title={`Resend offset ${record.offset} of ${topic}-${record.partition}`} submit="Send" onSubmit={send}>
      <DestinationFields bind={bind} isRedrive={form.mode === "redrive"} />
      {(transaction === "aborted" || transaction === "uncommitted") && (
        <Notice tone="warning">This record is {transaction}. All consumers will see its copy.</Notice>
      )}
    </Dialog>
  );
}

/** `sample` is a record of the list. If it is a dead letter, the dialog suggests its origin. */
export function ResendRecords({ query, sample }: { query: Query; sample: [number, Int] }): JSX.Element | null {
  const request = { topic: query.topic, partition: sample[0], offset: String(sample[1]), formats: query.formats };
  const loaded = useLoad("sample", (signal) => call<KafkaRecord>("record", { ...request, raw: false }, signal));

  if (!loaded.data && !loaded.error) return null;
  return <ResendForm query={query} origin={originOf(loaded.data)} />;
}

function ResendForm({ query, origin }: { query: Query; origin: string | undefined }): JSX.Element {
  const [form, bind] = useForm({ target: origin ?? "", mode: origin ? "redrive" : "copy", limit: "1000" });
  const [status, setStatus] = useState("");
  const [hasSent, setHasSent] = useState(false);

  const send = async (closed: AbortSignal): Promise<string[]> => {
    const destination = { target: form.target.trim(), redrive: form.mode === "redrive" };
    const totals: Totals = { sent: 0, skipped: 0, warnings: new Set() };
    const report = (waiting: string | null): void =>
      setStatus(`${plural(totals.sent, "record")} sent so far${waiting ? `; ${waiting}` : ""}`);

    try {
      const stop = await sendAll([query, destination, Number(form.limit)], totals, report, closed);
      return summarize(totals, destination.target, stop);
    } catch (thrown) {
      const { exit, message, hint } = toFailure(thrown);
      if (totals.sent === 0) throw thrown;

      setHasSent(true);
      throw new ApiError({
        exit,
        message: `stopped after at least ${plural(totals.sent, "record")}: ${message}`,
        hint,
      });
    } finally {
      setStatus("");
      if (totals.sent > 0) events.dispatchEvent(new Event("changed"));
    }
  };

  return (
    <Dialog title={`Resend records from ${query.topic}`} submit={hasSent ? "Send all again" : "Send"} onSubmit={send}>
      <p class="muted">
        This sends the committed records that match the current partition, filter and end time, from{" "}
        {query.from === "newest" ? "the oldest" : "the current start"}, in each partition's order. The originals stay,
        so doing it twice sends them twice.
      </p>
      <DestinationFields bind={bind} isRedrive={form.mode === "redrive"} />
      <Field label="At most">
        <select {...bind("limit")}>
          <Options of={LIMITS.map((it) => [String(it), `${count(it)} records`])} />
        </select>
      </Field>
      <p class="muted" role="status">
        {status}
      </p>
    </Dialog>
  );
}
