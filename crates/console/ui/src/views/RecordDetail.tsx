// One record in full.

import type { JSX } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Await, Badge, Copy, Name, Notice, Problem } from "../components/basics";
import { Open } from "../components/dialogs";
import { call, toFailure } from "../lib/api";
import { download } from "../lib/download";
import { bytes, count, hexDump, time, visible } from "../lib/format";
import { useConsole, useLoad } from "../lib/hooks";
import { indentJson } from "../lib/json";
import { hasSchemaId, readable } from "../lib/payload";
import { withParameters } from "../lib/router";
import type { Query } from "../lib/scan";
import type { Batch, Failure, KafkaRecord, Payload } from "../lib/types";
import { ResendRecord } from "./Resend";

/** Laying out more text than this would freeze the page for a noticeable time, so the user must ask for it. */
const SHOWN_CHARACTERS = 32_000;

export function RecordDetail({
  topic,
  position,
  formats,
}: {
  topic: string;
  position: string;
  formats: Query["formats"];
}): JSX.Element {
  const [partition, offset = ""] = position.split(":");
  const request = { topic, partition: Number(partition), offset, formats };
  const loaded = useLoad(JSON.stringify(request), (signal) =>
    call<KafkaRecord>("record", { ...request, raw: false }, signal),
  );
  const [error, setError] = useState<Failure | null>(null);
  const panel = useRef<HTMLElement>(null);
  useEffect(() => {
    setError(null);
    if ((panel.current?.getBoundingClientRect().top ?? 0) < -40) panel.current?.scrollIntoView({ block: "nearest" });
  }, [position]);
  const save = (part: "key" | "value"): void => {
    call<Record<string, string>>("record", { ...request, raw: true }).then(
      (raw) =>
        download(`${topic}-${partition}-${offset}.${part}.bin`, [
          Uint8Array.from(atob(raw[part] ?? ""), (it) => it.charCodeAt(0)),
        ]),
      (thrown) => setError(toFailure(thrown)),
    );
  };
  return (
    <section class="card detail" aria-label="Record" ref={panel}>
      <div class="section-header">
        <h2>
          Partition {partition}, offset {offset}
        </h2>
        {loaded.data && <TransactionBadge batch={loaded.data.batch} />}
        <div class="actions">
          {loaded.data && (
            <Open class="small" label="Resend this record" dialog={<ResendRecord topic={topic} record={loaded.data} />}>
              Resend
            </Open>
          )}
          <a class="button small" href={withParameters({ open: null })}>
            Close
          </a>
        </div>
      </div>
      {error && <Problem error={error} />}
      <Await loaded={loaded}>
        {(record) => (
          <>
            <p class="muted">
              {time(record.timestamp)} local time · <span class="mono">{record.timestamp}</span>
              <br />
              {describeBatch(record.batch)}
            </p>
            <Content title="Key" payload={record.key} onSave={() => save("key")} />
            <Content title="Value" payload={record.value} onSave={() => save("value")} />
            {record.headerCount > 0 && <Headers record={record} />}
          </>
        )}
      </Await>
    </section>
  );
}

/** Marks the records that consumers with `read_committed` do not get. */
export function TransactionBadge({ batch: { transaction } }: { batch: Batch }): JSX.Element | null {
  if (transaction !== "aborted" && transaction !== "uncommitted") return null;
  return <Badge tone={transaction === "aborted" ? "failed" : "warning"}>{transaction}</Badge>;
}

function describeBatch({ transaction, producerId, producerEpoch, compression }: Batch): string {
  const transactions = {
    committed: "committed transaction",
    aborted: "aborted transaction",
    uncommitted: "transaction beyond the last stable offset",
  };
  const parts = [
    producerId === null ? "No producer id" : `Producer ${producerId}, epoch ${producerEpoch}`,
    transaction && transactions[transaction],
    compression && `compression ${compression}`,
  ];
  return parts.filter(Boolean).join(" · ");
}

function Content({ title, payload, onSave }: { title: string; payload: Payload; onSave: () => void }): JSX.Element {
  const { format, text } = payload;
  const [isExpanded, setExpanded] = useState(false);
  const { hasSchemaRegistry } = useConsole();
  const body = useMemo(() => {
    const shown = isExpanded ? text : text.slice(0, SHOWN_CHARACTERS);
    if (format === "hex") return hexDump(shown);
    if (format === "text" || format === "integer") return visible(shown);
    const tokens = indentJson(readable(format, shown));
    if (shown.length > SHOWN_CHARACTERS) return tokens.map((it) => it.text).join("");
    return tokens.map((it, at) =>
      it.kind === "plain" ? (
        it.text
      ) : (
        <span key={at} class={`json-${it.kind}`}>
          {it.text}
        </span>
      ),
    );
  }, [format, text, isExpanded]);
  const isCut = !isExpanded && text.length > SHOWN_CHARACTERS;
  return (
    <div>
      <div class="section-header">
        <h3>{title}</h3>
        <Badge>{format === "null" && title === "Value" ? "null (tombstone)" : format}</Badge>
        {payload.schemaId !== null && <Badge>schema {payload.schemaId}</Badge>}
        {format !== "null" && (
          <>
            <span class="muted">{bytes(payload.bytes)}</span>
            <div class="actions">
              {!payload.truncated && <Copy text={text} label={`Copy the ${title.toLowerCase()}`} />}
              <button type="button" class="small" aria-label={`Download the ${title.toLowerCase()}`} onClick={onSave}>
                Download
              </button>
            </div>
          </>
        )}
      </div>
      {payload.error && (
        <Notice tone="warning">
          Not decoded: <Name text={payload.error} />
        </Notice>
      )}
      {!hasSchemaRegistry && payload.schemaId === null && hasSchemaId(payload) && (
        <Notice>
          This starts like a schema id. Automatic decoding needs a registry: the brokers' own, or the one in{" "}
          <code>ottla.console.schema.registry.url</code> or <code>--schema-registry</code>.
        </Notice>
      )}
      {text !== "" && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a keyboard must be able to scroll a long value
        <pre class={format === "hex" ? "hex" : undefined} tabIndex={0}>
          {body}
        </pre>
      )}
      {isCut && (
        <button type="button" class="small" onClick={() => setExpanded(true)}>
          Show more
        </button>
      )}
      {!isCut && payload.truncated && <p class="muted">Only the beginning is shown. Download it to see the rest.</p>}
    </div>
  );
}

function Headers({ record: { headers, headerCount } }: { record: KafkaRecord }): JSX.Element {
  const text = ({ format, text, truncated }: Payload): JSX.Element =>
    format === "null" ? (
      <span class="muted">null</span>
    ) : (
      <bdi>
        {format === "hex" ? `0x${text}` : visible(text)}
        {truncated && "…"}
      </bdi>
    );
  return (
    <div>
      <div class="section-header">
        <h3>Headers</h3>
        {headers.length < headerCount && (
          <span class="muted">
            the first {headers.length} of {count(headerCount)}
          </span>
        )}
      </div>
      <dl class="headers mono">
        {headers.map(([name, value], at) => (
          <div key={at}>
            <dt>{text(name)}</dt>
            <dd>{text(value)}</dd>
          </div>
        ))}
      </dl>
    </div>
  );
}
