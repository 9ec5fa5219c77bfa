// The configs of a topic, broker or group, with their sources.

import type { JSX } from "preact";
import { query } from "../lib/api";
import { words } from "../lib/command";
import { bytes, duration, NONE } from "../lib/format";
import { useForm, useLoad } from "../lib/hooks";
import { parameter } from "../lib/router";
import type { Config } from "../lib/types";
import { Await, Badge, Empty, Field, Name, Notice, Search, searched, Toggle } from "./basics";
import { Change, Open } from "./dialogs";
import { Table } from "./Table";

interface Resource {
  kind: "topic" | "broker" | "group";
  name: string;
}

const SOURCES: Record<string, string> = {
  DYNAMIC_TOPIC_CONFIG: "topic",
  DYNAMIC_GROUP_CONFIG: "group",
  DYNAMIC_BROKER_CONFIG: "broker",
  DYNAMIC_DEFAULT_BROKER_CONFIG: "cluster default",
  STATIC_BROKER_CONFIG: "server.properties",
  DEFAULT_CONFIG: "default",
};

/** Configs whose change can delete records. */
const RETENTION = /^(log\.|local\.)?(retention\.|cleanup\.policy)/;

/** A smaller number of milliseconds or bytes is most likely a larger one without its unit. */
const RETENTION_WITHOUT_UNIT_MIN = 1_000_000;

function inUnits({ name, value }: Config): string {
  if (!/^\d{4,18}$/.test(value ?? "")) return "";
  return name.endsWith(".ms") ? duration(Number(value) / 1000) : name.endsWith(".bytes") ? bytes(Number(value)) : "";
}

export function Configs({ kind, name }: Resource): JSX.Element {
  const command = words("config describe", [kind, name], { all: true, docs: true });
  const loaded = useLoad(`${kind} ${name}`, (signal) => query<Config[]>(command, signal));
  const isOwn = (config: Config): boolean => SOURCES[config.source] === kind;
  const rank = (config: Config): number => (isOwn(config) ? 0 : config.source === "DEFAULT_CONFIG" ? 2 : 1);
  return (
    <>
      <div class="toolbar">
        <Search label="Search configs" />
        <Toggle name="changed" label="Hide defaults" />
      </div>
      <Await loaded={loaded} needs={`DescribeConfigs on the ${kind === "broker" ? "cluster" : kind}`}>
        {(configs) => (
          <Table
            label="Configs"
            rows={searched(configs, (it) => it.name)
              .filter((it) => !parameter("changed") || rank(it) < 2)
              .sort((one, other) => rank(one) - rank(other))}
            rowKey={(it) => it.name}
            empty={<Empty title="All configs have their default value">Clear “Hide defaults” to change one.</Empty>}
            columns={[
              {
                title: "Config",
                kind: "short",
                sort: (it) => it.name,
                cell: (it) => (
                  <span class="mono" title={it.documentation}>
                    {it.name}
                  </span>
                ),
              },
              {
                title: "Value",
                kind: "wide",
                cell: (it) => (
                  <>
                    <span class="mono">
                      <Name text={it.sensitive ? "(hidden)" : (it.value ?? NONE)} />
                    </span>{" "}
                    <span class="muted">{inUnits(it)}</span>
                  </>
                ),
              },
              {
                title: "Source",
                kind: "short",
                sort: rank,
                cell: (it) =>
                  rank(it) === 2 ? (
                    <span class="muted">default</span>
                  ) : (
                    <Badge tone={isOwn(it) ? "good" : "note"}>{SOURCES[it.source] ?? it.source}</Badge>
                  ),
              },
              {
                title: "Actions",
                kind: "actions",
                cell: (it) =>
                  !it.read_only &&
                  !it.sensitive && (
                    <>
                      {isOwn(it) && (
                        <Open
                          class="small"
                          label={`Reset ${it.name}`}
                          dialog={<EditConfig kind={kind} name={name} config={it} isReset />}
                        >
                          Reset
                        </Open>
                      )}
                      <Open
                        class="small"
                        label={`Edit ${it.name}`}
                        dialog={<EditConfig kind={kind} name={name} config={it} />}
                      >
                        Edit
                      </Open>
                    </>
                  ),
              },
            ]}
          />
        )}
      </Await>
    </>
  );
}

function EditConfig({ kind, name, config, isReset }: Resource & { config: Config; isReset?: boolean }): JSX.Element {
  const [form, bind] = useForm({ value: config.value ?? "" });
  const change = isReset ? { delete: config.name } : { set: `${config.name}=${form.value}` };
  const mayDelete = RETENTION.test(config.name);
  const isAmount = /\.(ms|bytes)$/.test(config.name);
  const isSmall = /^\s*\+?\d+\s*$/.test(form.value) && Number(form.value) < RETENTION_WITHOUT_UNIT_MIN;
  const needsUnit = mayDelete && isAmount && isSmall && !isReset && form.value !== config.value;
  const [unit, example] = config.name.endsWith(".ms") ? ["ms", "7d"] : ["B", "10GB"];
  return (
    <Change
      title={`${isReset ? "Reset" : "Edit"} ${config.name}`}
      submit={isReset ? "Reset" : "Save"}
      isDestructive={mayDelete}
      isReady={!needsUnit}
      words={words("config alter", [kind, name], change)}
    >
      <p class="muted">{config.documentation?.replace(/<[^>]*>/g, "")}</p>
      {isReset ? (
        <p>
          The {kind} will use the inherited value instead of <Name text={config.value ?? ""} />.
        </p>
      ) : (
        <Field
          label="Value"
          hint={
            isAmount ? inUnits({ ...config, value: form.value }) || `Units work too, such as ${example}.` : undefined
          }
        >
          <input class="mono" {...bind("value")} />
        </Field>
      )}
      {needsUnit && (
        <Notice tone="failed">
          That is {Number(form.value)} {unit}. Add the unit that you mean, as in {example} or {Number(form.value)}
          {unit}.
        </Notice>
      )}
      {mayDelete && <Notice tone="warning">Records that the new value does not retain are deleted permanently.</Notice>}
    </Change>
  );
}
