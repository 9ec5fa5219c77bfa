// The form of the record browser. The URL holds its state.

import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Field, Options, Toggle } from "../components/basics";
import { Open } from "../components/dialogs";
import { time } from "../lib/format";
import { loadSchema } from "../lib/pasted_schema";
import { navigate, type Parameters, parameter, withParameters } from "../lib/router";
import { ProtobufSchema } from "./ProtobufSchema";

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
  ["protobuf", "Protobuf"],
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

interface Props {
  topic: string;
  partitions: number;
  onRepeat: () => void;
  onSchemaSaved: () => void;
}

interface TimeFieldProps {
  label: string;
  /** Milliseconds since the Unix epoch, or empty. */
  millis: string;
  onChange: (millis: number | null) => void;
}

function TimeField({ label, millis, onChange }: TimeFieldProps): JSX.Element {
  const change = (text: string): void => {
    const parsed = new Date(text).getTime();

    if (text === "") onChange(null);
    else if (parsed >= 0) onChange(parsed);
  };

  return (
    <Field label={label}>
      <input
        type="datetime-local"
        step={1}
        value={millis && time(millis).slice(0, 19).replace(" ", "T")}
        onChange={({ currentTarget }) => currentTarget.validity.badInput || change(currentTarget.value)}
      />
    </Field>
  );
}

export function RecordControls({ topic, partitions, onRepeat, onSchemaSaved }: Props): JSX.Element {
  const [from, at, applied] = [parameter("from"), parameter("at"), parameter("filter")];
  const [filter, setFilter] = useState(applied);
  const [offset, setOffset] = useState(at);
  const appliedColumns = parameter("columns");
  const [columns, setColumns] = useState(appliedColumns);
  useEffect(() => setColumns(appliedColumns), [appliedColumns]);
  useEffect(() => setFilter(applied), [applied]);
  useEffect(() => setOffset(at), [at]);
  const apply = (changes: Parameters): void => {
    const url = withParameters({ filter, columns, at: from === "offset" ? offset : at, ...changes });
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
        {from === "time" && <TimeField label="From local time" millis={at} onChange={(at) => apply({ at })} />}
        {from !== "live" && (
          <TimeField label="Until local time" millis={parameter("until")} onChange={(until) => apply({ until })} />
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
      <details open={["columns", "keys", "values", "committed"].some(parameter) || undefined}>
        <summary>Columns, formats, isolation and filter examples</summary>
        <div class="row">
          <div class="filter">
            <Field label="Columns">
              <input
                class="mono"
                spellcheck={false}
                placeholder="value.status, value.items[0].sku, header.source"
                value={columns}
                onInput={(event) => setColumns(event.currentTarget.value)}
              />
            </Field>
          </div>
          {select("Key format", "keys", FORMATS)}
          {select("Value format", "values", FORMATS)}
          {([parameter("keys"), parameter("values")].includes("protobuf") || loadSchema(topic)) && (
            <Open readsOnly dialog={<ProtobufSchema topic={topic} onSaved={onSchemaSaved} />}>
              Schema
            </Open>
          )}
          <Toggle name="committed" label="Hide aborted and open transactions" />
        </div>
        <FilterExamples />
      </details>
    </form>
  );
}

export function FilterExamples(): JSX.Element {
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
