// Exports the records that a query selects.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Field, Options } from "../components/basics";
import { Dialog } from "../components/dialogs";
import { download } from "../lib/download";
import { bytes, count, plural } from "../lib/format";
import { useForm } from "../lib/hooks";
import { fetchPage, type Query, type Start } from "../lib/scan";

const FORMATS: [string, string][] = [
  ["decoded", "NDJSON, decoded"],
  ["ndjson", "NDJSON, exact bytes"],
  ["csv", "CSV"],
];
const HINTS: Record<string, string> = {
  decoded: "Keys and values as shown here, with JSON nested.",
  ndjson: "ottla produce --input json can produce these records again.",
  csv: "A field that a spreadsheet would read as a formula starts with an apostrophe.",
};
/** The byte order mark makes Excel read the file as UTF-8. */
const CSV_HEADER = "\ufeffpartition,offset,timestamp,key_format,key,value_format,value,headers\r\n";
const SIZE_MAX = 256 * 2 ** 20;
const DURATION_MAX_MS = 10 * 60_000;

export function Export({ query }: { query: Query }): JSX.Element {
  const [form, bind] = useForm({ format: "decoded", limit: "1000" });
  const [status, setStatus] = useState("");
  const save = async (closed: AbortSignal): Promise<string[]> => {
    const parts = [new Blob(form.format === "csv" ? [CSV_HEADER] : [])];
    const [warnings, deadline] = [new Set<string>(), performance.now() + DURATION_MAX_MS];
    let [from, records, size, read]: [Start | null, number, number, number] = [query.from, 0, 0, 0];
    while (from !== null && records < Number(form.limit) && size < SIZE_MAX && performance.now() < deadline) {
      const page: Awaited<ReturnType<typeof fetchPage<string>>> | null = await fetchPage<string>(
        query,
        from,
        Number(form.limit) - records,
        form.format,
        closed,
      ).catch((error) => {
        if (closed.aborted) return null;
        throw error;
      });
      if (page === null) return ["The export was cancelled"];
      const part = new Blob(page.records);
      parts.push(part);
      for (const warning of page.warnings) warnings.add(warning);
      [records, size, read] = [records + page.records.length, size + part.size, read + page.fetchedBytes];
      from = page.cursor === null ? null : { cursor: page.cursor };
      setStatus(`${plural(records, "record")} so far, ${bytes(read)} read`);
    }
    download(`${query.topic}.${form.format === "csv" ? "csv" : "ndjson"}`, parts);
    const limit = records < Number(form.limit) ? "256 MiB or 10 minutes" : plural(records, "record");
    const rest = from === null ? "" : `; stopped at the limit of ${limit} before the end of the topic`;
    return [`Exported ${plural(records, "record")}${rest}`, ...[...warnings].slice(0, 5)];
  };
  return (
    <Dialog title={`Export records from ${query.topic}`} submit="Export" onSubmit={save}>
      <p class="muted">The export uses the current start, partition and filter.</p>
      <Field label="Format" hint={HINTS[form.format]}>
        <select {...bind("format")}>
          <Options of={FORMATS} />
        </select>
      </Field>
      <Field label="At most">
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
