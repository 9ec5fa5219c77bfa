// Exports the records that a query selects.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Field, Options } from "../components/basics";
import { Dialog } from "../components/dialogs";
import { toFailure } from "../lib/api";
import { download } from "../lib/download";
import { bytes, count, plural } from "../lib/format";
import { useForm } from "../lib/hooks";
import { backOff, fetchPage, type Query, type Start } from "../lib/scan";
import type { ScanPage } from "../lib/types";

const FORMATS: [string, string][] = [
  ["decoded", "NDJSON, decoded"],
  ["ndjson", "NDJSON, exact bytes"],
  ["csv", "CSV"],
];
const HINTS: Record<string, string> = {
  decoded: "Keys and values as shown here, with JSON nested.",
  ndjson: "In each partition's order, so that ottla produce --input json can produce these records again.",
  csv: "A field that a spreadsheet would read as a formula starts with an apostrophe.",
};
const SUFFIXES: Record<string, string> = { decoded: "-decoded.ndjson", ndjson: ".ndjson", csv: ".csv" };
/** The byte order mark makes Excel read the file as UTF-8. */
const CSV_HEADER = "\ufeffpartition,offset,timestamp,key_format,key,value_format,value,headers\r\n";
const SIZE_MAX = 256 * 2 ** 20;
const DURATION_MAX_MS = 10 * 60_000;
const RETRIES_MAX = 5;
/** Merging partitions by timestamp reads records again for each page, so a larger export takes them one by one. */
const MERGED_RECORDS_MAX = 1000;

interface Exported {
  /** One part for each page. */
  parts: Blob[];
  records: number;
  /** Why the export ended before the last record. */
  stop: string | null;
  warnings: Set<string>;
}

/** Reads pages until a limit or a lasting error. With `isReversed`, each page is in reverse order. */
async function read(
  query: Query,
  format: string,
  limit: number,
  isReversed: boolean,
  report: (status: string) => void,
  signal: AbortSignal,
): Promise<Exported> {
  const result: Exported = { parts: [], records: 0, stop: null, warnings: new Set() };
  const deadline = performance.now() + DURATION_MAX_MS;
  for (
    let [from, size, fetched, failures]: [Start, number, number, number] = [query.from, 0, 0, 0];
    !signal.aborted;
  ) {
    if (result.records >= limit) return { ...result, stop: `the limit is ${plural(limit, "record")}` };
    if (size >= SIZE_MAX || performance.now() >= deadline)
      return { ...result, stop: "the limit is 256 MiB or 10 minutes" };
    try {
      const page: ScanPage<string> = await fetchPage(query, from, limit - result.records, format, signal);
      const part = new Blob(isReversed ? page.records.toReversed() : page.records);
      result.parts.push(part);
      result.records += page.records.length;
      for (const warning of page.warnings) result.warnings.add(warning);
      if (page.cursor === null) break;
      [from, size, fetched, failures] = [{ cursor: page.cursor }, size + part.size, fetched + page.fetchedBytes, 0];
      report(
        `${plural(result.records, "record")} so far, ${bytes(fetched)} read${page.waiting ? `; ${page.waiting}` : ""}`,
      );
      if (page.waiting) await backOff();
    } catch (thrown) {
      const { exit, message } = toFailure(thrown);
      if (exit === "Connection" && ++failures <= RETRIES_MAX) await backOff();
      else if (result.records === 0) throw thrown;
      else return { ...result, stop: message };
    }
  }
  return result;
}

export function Export({ query }: { query: Query }): JSX.Element {
  const [form, bind] = useForm({ format: "decoded", limit: "1000" });
  const [status, setStatus] = useState("");
  const merged = Number(form.limit) <= MERGED_RECORDS_MAX;
  const save = async (closed: AbortSignal): Promise<string[]> => {
    // Records that are produced again must keep their order.
    const isReversed = form.format === "ndjson" && query.from === "newest";
    const { parts, records, stop, warnings } = await read(
      { ...query, merged },
      form.format,
      Number(form.limit),
      isReversed,
      setStatus,
      closed,
    );
    if (closed.aborted) return ["The export was cancelled"];
    const header = new Blob(form.format === "csv" ? [CSV_HEADER] : []);
    download(query.topic + SUFFIXES[form.format], [header, ...(isReversed ? parts.toReversed() : parts)]);
    const rest = stop === null ? "" : `, but not all: ${stop}`;
    return [`Exported ${plural(records, "record")}${rest}`, ...[...warnings].slice(0, 5)];
  };
  return (
    <Dialog title={`Export records from ${query.topic}`} submit="Export" onSubmit={save}>
      <p class="muted">
        The export uses the current start, end time, partition and filter. It {query.committed ? "omits" : "includes"}{" "}
        the records of aborted and open transactions.
      </p>
      <Field label="Format" hint={HINTS[form.format]}>
        <select {...bind("format")}>
          <Options of={FORMATS} />
        </select>
      </Field>
      <Field label="At most" hint={merged ? "In the order of the list." : "One partition after another."}>
        <select {...bind("limit")}>
          <Options of={[100, 1000, 10_000, 100_000, 1_000_000].map((it) => [String(it), `${count(it)} records`])} />
        </select>
      </Field>
      <p class="muted" role="status">
        {status}
      </p>
    </Dialog>
  );
}
