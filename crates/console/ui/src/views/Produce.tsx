// Produces one record.

import type { JSX } from "preact";
import { Field, Notice, Options } from "../components/basics";
import { CommandLine, Dialog } from "../components/dialogs";
import { call, events } from "../lib/api";
import { commandLine, lines, quote, words } from "../lib/command";
import { useConsole, useForm, useLoad } from "../lib/hooks";
import { hasSchemaId } from "../lib/payload";
import { fetchPage, type Query } from "../lib/scan";
import type { Int, KafkaRecord } from "../lib/types";

function isInvalidJson(text: string): boolean {
  try {
    return /^\s*[{[]/.test(text) && JSON.parse(text) === undefined;
  } catch {
    return true;
  }
}

function isBase64(text: string): boolean {
  try {
    return btoa(atob(text)) === text.replace(/\s/g, "");
  } catch {
    return false;
  }
}

/** Whether the topic's newest values start with a schema id; false if the user may not read them. */
function useHasSchema(topic: string): boolean {
  const formats = { key: "auto", value: "auto", proto: null };
  const query: Query = {
    topic,
    partition: null,
    from: "newest",
    until: null,
    filter: "",
    columns: [],
    committed: false,
    formats,
  };
  const newest = useLoad(topic, (signal) => fetchPage<KafkaRecord>(query, query.from, 5, "preview", signal));

  return newest.data?.records.some((it) => hasSchemaId(it.value)) ?? false;
}

/** The latest version of a subject; `message` is for Protobuf. */
interface SchemaChoice {
  subject: string;
  message: string | null;
}

interface Schemas {
  keySchema?: SchemaChoice;
  valueSchema?: SchemaChoice;
}

function schemaChoice(subject: string, message: string): SchemaChoice | undefined {
  return subject === "" ? undefined : { subject, message: message.trim() || null };
}

/** The line for `ottla produce`, where a part with a schema is JSON, not a string. Parsing would round its numbers. */
function inputLine(record: Record<string, unknown>, { keySchema, valueSchema }: Schemas): string {
  const fields = Object.entries(record).flatMap(([name, it]) => {
    const isJson = typeof it === "string" && ((name === "key" && keySchema) || (name === "value" && valueSchema));
    return it === undefined ? [] : [`"${name}":${isJson ? lines(it).join("") : JSON.stringify(it)}`];
  });
  return `{${fields.join(",")}}`;
}

function schemaFlags({ keySchema, valueSchema }: Schemas): string[] {
  const flags = {
    "value-schema": valueSchema?.subject,
    message: valueSchema?.message,
    "key-schema": keySchema?.subject,
    "key-message": keySchema?.message,
  };
  return Object.entries(flags).flatMap(([name, it]) => (it ? [`--${name}=${it}`] : []));
}

export function Produce({ name, partitions }: { name: string; partitions: number }): JSX.Element {
  const [form, bind] = useForm({
    key: "",
    value: "",
    headers: "",
    partition: "",
    encoding: "text",
    subject: `${name}-value`,
    message: "",
    keySubject: "",
    keyMessage: "",
  });
  const hasSchema = useHasSchema(name);
  const headers = lines(form.headers).map((line) => {
    const at = line.indexOf("=");
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  });
  const isHeaderInvalid = lines(form.headers).some((line) => !line.includes("="));
  const isValueInvalid = form.encoding === "base64" && !isBase64(form.value);
  const value =
    form.encoding === "base64"
      ? { value_base64: form.value.replace(/\s/g, "") }
      : { value: form.encoding === "null" ? null : form.value };
  const record = { key: form.key || undefined, ...value, headers: headers.length > 0 ? headers : undefined };
  // A tombstone's key must be encoded like that of the record that it deletes.
  const canEncodeKey = form.encoding === "schema" || form.encoding === "null";
  const schemas: Schemas = {
    keySchema: canEncodeKey ? schemaChoice(form.keySubject.trim(), form.keyMessage) : undefined,
    valueSchema: form.encoding === "schema" ? schemaChoice(form.subject.trim(), form.message) : undefined,
  };
  const isSubjectMissing = form.encoding === "schema" && !schemas.valueSchema;
  const [, ...rest] = words("produce", [name], { input: "json", partition: form.partition });
  const flags = schemaFlags(schemas);
  const command = commandLine(useConsole().brokers, ["produce", ...flags, ...rest]);
  const produce = async (): Promise<string[]> => {
    const partition = form.partition === "" ? null : Number(form.partition);
    const request = { topic: name, line: JSON.stringify(record), partition, ...schemas };
    const sent = await call<{ partition: number; offset: Int }>("produce", request);
    events.dispatchEvent(new Event("changed"));
    return [`Produced to partition ${sent.partition} at offset ${sent.offset}`];
  };
  return (
    <Dialog
      title={`Produce to ${name}`}
      submit="Produce"
      isReady={!isHeaderInvalid && !isValueInvalid && !isSubjectMissing}
      onSubmit={produce}
    >
      <Field label="Key">
        <input class="mono" placeholder="null" spellcheck={false} {...bind("key")} />
      </Field>
      {form.encoding !== "null" && (
        <Field label="Value">
          <textarea class="mono" rows={6} spellcheck={false} {...bind("value")} />
        </Field>
      )}
      {form.encoding === "text" && isInvalidJson(form.value) && (
        <small class="muted">This is not valid JSON. It is sent as it is.</small>
      )}
      {hasSchema && form.encoding === "text" && (
        <Notice tone="warning">
          This topic's values start with a schema id. Text is sent without one, so its consumers will fail on this
          record. Select the encoding <em>JSON with a schema</em>.
        </Notice>
      )}
      {isValueInvalid && <Notice tone="warning">The value is not padded base64.</Notice>}
      {form.encoding === "null" && (
        <Notice tone="warning">In a compacted topic, a tombstone deletes the earlier records with this key.</Notice>
      )}
      <div class="row">
        <Field label="Encoding">
          <select {...bind("encoding")}>
            <Options
              of={[
                ["text", "Text or JSON"],
                ["schema", "JSON with a schema"],
                ["base64", "Base64"],
                ["null", "Null (tombstone)"],
              ]}
            />
          </select>
        </Field>
        <Field label="Partition">
          <input type="number" min={0} max={partitions - 1} placeholder="by key" {...bind("partition")} />
        </Field>
      </div>
      {form.encoding === "schema" && (
        <div class="row">
          <Field label="Subject" hint="Its latest version encodes the value.">
            <input class="mono" spellcheck={false} {...bind("subject")} />
          </Field>
          <Field label="Message" hint="Only for Protobuf.">
            <input class="mono" placeholder="the first" spellcheck={false} {...bind("message")} />
          </Field>
        </div>
      )}
      {canEncodeKey && (
        <div class="row">
          <Field label="Subject of the key" hint="Without one, the key is sent as text.">
            <input class="mono" placeholder="none" spellcheck={false} {...bind("keySubject")} />
          </Field>
          <Field label="Message of the key" hint="Only for Protobuf.">
            <input class="mono" placeholder="the first" spellcheck={false} {...bind("keyMessage")} />
          </Field>
        </div>
      )}
      <Field label="Headers" hint="One name=value per line.">
        <textarea class="mono" rows={2} spellcheck={false} {...bind("headers")} />
      </Field>
      {isHeaderInvalid && <Notice tone="warning">Each header needs a = between its name and its value.</Notice>}
      <CommandLine text={`printf '%s\\n' ${quote(inputLine(record, schemas))} | ${command}`} />
    </Dialog>
  );
}
