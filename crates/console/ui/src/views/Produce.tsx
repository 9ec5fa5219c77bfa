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

export function Produce({ name, partitions }: { name: string; partitions: number }): JSX.Element {
  const [form, bind] = useForm({ key: "", value: "", headers: "", partition: "", encoding: "text" });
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
  const line = JSON.stringify({
    key: form.key || undefined,
    ...value,
    headers: headers.length > 0 ? headers : undefined,
  });
  const command = commandLine(
    useConsole().brokers,
    words("produce", [name], { input: "json", partition: form.partition }),
  );
  const produce = async (): Promise<string[]> => {
    const partition = form.partition === "" ? null : Number(form.partition);
    const sent = await call<{ partition: number; offset: Int }>("produce", { topic: name, line, partition });
    events.dispatchEvent(new Event("changed"));
    return [`Produced to partition ${sent.partition} at offset ${sent.offset}`];
  };
  return (
    <Dialog
      title={`Produce to ${name}`}
      submit="Produce"
      isReady={!isHeaderInvalid && !isValueInvalid}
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
          record.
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
      <Field label="Headers" hint="One name=value per line.">
        <textarea class="mono" rows={2} spellcheck={false} {...bind("headers")} />
      </Field>
      {isHeaderInvalid && <Notice tone="warning">Each header needs a = between its name and its value.</Notice>}
      <CommandLine text={`printf '%s\\n' ${quote(line)} | ${command}`} />
    </Dialog>
  );
}
