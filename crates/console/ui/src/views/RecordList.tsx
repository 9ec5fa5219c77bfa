// The list of records.

import type { JSX } from "preact";
import { time, visible } from "../lib/format";
import { readable } from "../lib/payload";
import { navigate, parameter, withParameters } from "../lib/router";
import type { KafkaRecord, Payload } from "../lib/types";
import { TransactionBadge } from "./RecordDetail";

function Preview({ payload }: { payload: Payload }): JSX.Element {
  if (payload.format === "null" || payload.text === "")
    return <span class="muted">{payload.format === "null" ? "null" : "empty"}</span>;
  const text = payload.format === "hex" ? payload.text.replace(/../g, "$& ") : readable(payload.format, payload.text);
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

export function RecordList({ records, columns }: { records: KafkaRecord[]; columns: string[] }): JSX.Element {
  const open = parameter("open");
  const row = (record: KafkaRecord): JSX.Element => {
    const position = `${record.partition}:${record.offset}`;
    const url = withParameters({ open: position });
    const select = (event: Event): void =>
      void ((event.target as Element).closest("a") || getSelection()?.toString() || navigate(url));
    return (
      <tr key={position} class={position === open ? "selected" : undefined} onClick={select}>
        <td class="timestamp short muted">{time(record.timestamp)}</td>
        <td class="number">{record.partition}</td>
        <td class="number">
          <a href={url} aria-label={`Offset ${record.offset} of partition ${record.partition}`}>
            {record.offset}
          </a>
        </td>
        <td class="key">
          <Preview payload={record.key} />
        </td>
        {columns.map((_, at) => (
          <td key={at} class="key">
            <bdi dir="ltr">{visible(record.cells[at] ?? "")}</bdi>
          </td>
        ))}
        <td class="value">
          <TransactionBadge batch={record.batch} />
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
              <th scope="col" class="timestamp">
                Timestamp
              </th>
              <th scope="col" class="number">
                Partition
              </th>
              <th scope="col" class="number">
                Offset
              </th>
              <th scope="col">Key</th>
              {columns.map((path, at) => (
                <th key={at} scope="col">
                  {visible(path.replace(/^value\./, ""))}
                </th>
              ))}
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
