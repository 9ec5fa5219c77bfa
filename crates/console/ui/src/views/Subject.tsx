// One subject: its versions, the changes between them, and a compatibility check.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import {
  Await,
  Badge,
  Copy,
  Empty,
  Field,
  Name,
  Notice,
  Options,
  Page,
  Prose,
  Section,
  Stats,
  selectedTab,
  Tabs,
} from "../components/basics";
import { Table } from "../components/Table";
import { capitalize, count, NONE, visible } from "../lib/format";
import { useForm, useLoad } from "../lib/hooks";
import { href, navigate, parameter, withParameters } from "../lib/router";
import {
  askRegistry,
  type Compatibility,
  type Hunk,
  referencedSubject,
  SCHEMA_TYPES,
  type Schema,
  type Subject,
  typeName,
  type VersionSummary,
} from "../lib/schemas";

interface Props {
  name: string;
  subject: Subject;
}

const TABS: [string, string][] = [
  ["schema", "Schema"],
  ["versions", "Versions"],
  ["diff", "Diff"],
  ["check", "Check compatibility"],
];

/** An element for each line of a larger diff would freeze the page. */
const DIFF_LINES_MAX = 5_000;

export function SubjectPage(): JSX.Element {
  const name = parameter("name");
  const tab = selectedTab(TABS);
  const loaded = useLoad(name, (signal) => askRegistry<Subject>("subject", { subject: name }, signal), 30);
  return (
    <Page
      title={name}
      parent={["Schemas", "schemas"]}
      badges={loaded.data?.latest.deleted && <Badge tone="warning">soft-deleted</Badge>}
    >
      <Await loaded={loaded}>
        {(subject) => (
          <>
            <Stats
              items={[
                ["Type", typeName(subject.latest.schema_type)],
                ["Latest version", subject.latest.version],
                ["Live versions", count(subject.versions.filter((it) => !it.deleted).length)],
                ["Compatibility", subject.latest.compatibility?.replace("_", " ") ?? NONE],
              ]}
            />
            <Tabs page="subject" keep={{ name }} tabs={TABS} />
            {tab === "schema" && <SchemaText name={name} subject={subject} />}
            {tab === "versions" && <Versions name={name} subject={subject} />}
            {tab === "diff" && <Diff name={name} subject={subject} />}
            {tab === "check" && <Check name={name} subject={subject} />}
          </>
        )}
      </Await>
    </Page>
  );
}

function selectedVersion({ latest }: Subject): number {
  return Number.parseInt(parameter("version"), 10) || latest.version;
}

interface VersionSelectProps {
  label: string;
  /** The URL parameter that holds the choice. */
  name: string;
  value: number;
  versions: VersionSummary[];
}

function VersionSelect({ label, name, value, versions }: VersionSelectProps): JSX.Element {
  const option = (it: VersionSummary): [string, string] => [
    String(it.version),
    `Version ${it.version}${it.deleted ? " (soft-deleted)" : ""}`,
  ];
  return (
    <Field label={label}>
      <select
        value={String(value)}
        onInput={(event) => navigate(withParameters({ [name]: event.currentTarget.value }), "replace")}
      >
        <Options of={versions.toReversed().map(option)} />
      </select>
    </Field>
  );
}

function SchemaText({ name, subject }: Props): JSX.Element {
  const request = { subject: name, version: selectedVersion(subject) };
  const loaded = useLoad(JSON.stringify(request), (signal) => askRegistry<Schema>("version", request, signal));
  return (
    <>
      <div class="toolbar">
        <VersionSelect label="Version" name="version" value={request.version} versions={subject.versions} />
      </div>
      <Await loaded={loaded}>
        {(schema) => (
          <>
            <section class="card" aria-label="Schema">
              <div class="section-header">
                <h2>Schema id {schema.id}</h2>
                {schema.guid && <span class="muted mono">GUID {schema.guid}</span>}
                <div class="actions">
                  <Copy text={schema.schema} label="Copy the schema" />
                </div>
              </div>
              <pre>{visible(schema.schema)}</pre>
            </section>
            {schema.references.length > 0 && <References name={name} schema={schema} />}
            <JsonSection title="Metadata" value={schema.metadata} />
            <JsonSection title="Rules" value={schema.rule_set} />
          </>
        )}
      </Await>
    </>
  );
}

function References({ name, schema }: { name: string; schema: Schema }): JSX.Element {
  return (
    <Section title="References">
      <Table
        label="References"
        rows={schema.references}
        rowKey={(it) => it.name}
        empty={null}
        columns={[
          { title: "Name", kind: "wide", cell: (it) => <Name text={it.name} /> },
          {
            title: "Subject",
            cell: (it) => (
              <a href={href("subject", { name: referencedSubject(name, it), version: it.version })}>
                <Name text={it.subject} />
              </a>
            ),
          },
          { title: "Version", kind: "number", cell: (it) => it.version },
        ]}
      />
    </Section>
  );
}

function JsonSection({ title, value }: { title: string; value: unknown }): JSX.Element | null {
  return value == null ? null : (
    <Section title={title}>
      <pre>{visible(JSON.stringify(value, null, 2))}</pre>
    </Section>
  );
}

function Versions({ name, subject: { versions } }: Props): JSX.Element {
  return (
    <Table
      label="Versions"
      rows={versions.toReversed()}
      rowKey={(it) => it.version}
      empty={null}
      columns={[
        {
          title: "Version",
          kind: "wide",
          cell: ({ version, deleted }) => (
            <>
              <a href={href("subject", { name, version })}>Version {version}</a>{" "}
              {deleted && <Badge tone="warning">soft-deleted</Badge>}
            </>
          ),
        },
        { title: "Type", kind: "short", cell: (it) => typeName(it.schema_type) },
        { title: "Schema id", kind: "number", cell: (it) => it.id },
        {
          title: "Actions",
          kind: "actions",
          cell: ({ version }) =>
            version !== versions[0]?.version && (
              <a class="button small" href={href("subject", { name, tab: "diff", version })}>
                Changes
              </a>
            ),
        },
      ]}
    />
  );
}

function Diff({ name, subject }: Props): JSX.Element {
  const { versions } = subject;
  const version = selectedVersion(subject);
  const previous = versions.findLast((it) => it.version < version)?.version ?? version;
  const request = { subject: name, old: Number.parseInt(parameter("from"), 10) || previous, new: version };
  const loaded = useLoad(JSON.stringify(request), (signal) => askRegistry<Hunk[]>("diff", request, signal));

  if (versions.length < 2) return <Empty title="The subject has only one version" />;
  return (
    <>
      <div class="toolbar">
        <VersionSelect label="From" name="from" value={request.old} versions={versions} />
        <VersionSelect label="To" name="version" value={request.new} versions={versions} />
      </div>
      <Await loaded={loaded}>{(hunks) => <Hunks hunks={hunks} />}</Await>
    </>
  );
}

function Hunks({ hunks }: { hunks: Hunk[] }): JSX.Element {
  const length = hunks.reduce((total, it) => total + it.lines.length, 0);
  if (length === 0) return <Empty title="These versions have the same schema" />;
  if (length > DIFF_LINES_MAX)
    return (
      <Notice>
        The diff has {count(length)} lines. Run <code>ottla schema diff</code> to see it.
      </Notice>
    );

  return (
    <section class="card" aria-label="Diff">
      {hunks.map((hunk) => (
        <div key={`${hunk.old_start}:${hunk.new_start}`}>
          <small>From line {hunk.new_start}</small>
          <pre class="diff">
            {hunk.lines.map(({ change, text }, at) => (
              <span key={at} class={change}>
                {{ unchanged: " ", removed: "-", added: "+" }[change]} {visible(text)}
              </span>
            ))}
          </pre>
        </div>
      ))}
    </section>
  );
}

function Check({ name, subject }: Props): JSX.Element {
  const [form, bind] = useForm({ schemaType: subject.latest.schema_type, schema: "" });
  const [checked, setChecked] = useState<{ form: typeof form; attempt: number }>();
  // A verdict is shown only while the form has the schema that it is about.
  const key = checked?.form === form ? String(checked.attempt) : null;
  const loaded = useLoad(key, (signal) => askRegistry<Compatibility>("check", { subject: name, ...form }, signal));
  const submit = (event: Event): void => {
    event.preventDefault();
    setChecked({ form, attempt: (checked?.attempt ?? 0) + 1 });
  };
  return (
    <>
      <form class="card" onSubmit={submit}>
        <Field label="Schema" hint="It may use the references of the latest version. Nothing is registered.">
          <textarea class="mono" required rows={14} spellcheck={false} {...bind("schema")} />
        </Field>
        <div class="controls row">
          <Field label="Type">
            <select {...bind("schemaType")}>
              <Options of={SCHEMA_TYPES} />
            </select>
          </Field>
          <button type="submit" class="primary">
            Check
          </button>
        </div>
      </form>
      <div aria-live="polite">{key !== null && <Await loaded={loaded}>{(it) => <Verdict result={it} />}</Await>}</div>
    </>
  );
}

function Verdict({ result: { compatible, compatibility, reasons, warnings } }: { result: Compatibility }): JSX.Element {
  const messages = [...reasons, ...warnings.map((it) => `Warning: ${it}`)];
  const tone = warnings.length > 0 ? "warning" : "good";
  return (
    <Notice tone={compatible ? tone : "failed"}>
      <strong>
        {compatible ? "Compatible" : "Incompatible"}
        {compatibility && ` at level ${compatibility}`}
      </strong>
      {messages.length > 0 && (
        <ul class="symptoms">
          {messages.map((message, at) => (
            <li key={at}>
              <Prose text={capitalize(message)} />
            </li>
          ))}
        </ul>
      )}
    </Notice>
  );
}
