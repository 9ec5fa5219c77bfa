// The subjects of the schema registry: all of them, or those of one topic.

import type { ComponentChildren, JSX } from "preact";
import { useState } from "preact/hooks";
import { Await, Badge, Empty, Name, Notice, Page, Problem, Search, searched, Toggle } from "../components/basics";
import { Table } from "../components/Table";
import { quote } from "../lib/command";
import { capitalize, NONE } from "../lib/format";
import { useLoad } from "../lib/hooks";
import { href, parameter } from "../lib/router";
import { askRegistry, isSubjectOf, type SubjectSummary, type Subjects, typeName } from "../lib/schemas";

export function Schemas(): JSX.Element {
  return (
    <Page title="Schemas">
      <WithSubjects withDeleted={parameter("deleted") !== ""}>
        {(names) => (
          <>
            <div class="toolbar">
              <Search label="Search subjects" />
              <Toggle name="deleted" label="Soft-deleted subjects" />
            </div>
            <SubjectTable
              names={searched(names, (name) => name)}
              empty={
                <Empty title="No subjects">
                  A serializer registers its schema when it first produces, or run{" "}
                  <code>ottla schema register SUBJECT FILE</code>. Subjects that you may not describe are not listed.
                </Empty>
              }
            />
          </>
        )}
      </WithSubjects>
    </Page>
  );
}

export function TopicSchemas({ name }: { name: string }): JSX.Element {
  return (
    <WithSubjects withDeleted={false}>
      {(names) => (
        <SubjectTable
          names={names.filter((subject) => isSubjectOf(name, subject))}
          empty={
            <Empty title="No subject is named after this topic">
              Run <code>ottla schema register {quote(`${name}-value`)} FILE</code> to add one. With RecordNameStrategy,
              look for the record's name under <a href={href("schemas")}>all subjects</a>.
            </Empty>
          }
        />
      )}
    </WithSubjects>
  );
}

interface WithSubjectsProps {
  withDeleted: boolean;
  children: (names: string[]) => ComponentChildren;
}

function WithSubjects({ withDeleted, children }: WithSubjectsProps): JSX.Element {
  const loaded = useLoad(
    String(withDeleted),
    (signal) => askRegistry<Subjects>("subjects", { withDeleted }, signal),
    10,
  );
  return (
    <Await loaded={loaded}>
      {({ names, missing, isLimited }) =>
        missing ? (
          <Empty title="No schema registry">
            <p>{capitalize(missing.message)}.</p>
            <p>{missing.hint}</p>
          </Empty>
        ) : (
          <>
            {isLimited && (
              <Notice>
                This registry does not know your user, so you see only the key and value subjects of the topics that you
                may describe.
              </Notice>
            )}
            {children(names)}
          </>
        )
      }
    </Await>
  );
}

/** Each subject takes requests of its own, so only those on the page are described. */
function SubjectTable({ names, empty }: { names: string[]; empty: ComponentChildren }): JSX.Element {
  const [shown, setShown] = useState<string[]>([]);
  const loaded = useLoad(
    shown.length > 0 ? JSON.stringify(shown) : null,
    (signal) => askRegistry<SubjectSummary[]>("summaries", { subjects: shown }, signal),
    10,
  );
  const summaries = new Map(loaded.data?.map((it) => [it.subject, it]));
  return (
    <>
      {loaded.error && <Problem error={loaded.error} />}
      <Table
        label="Subjects"
        rows={names}
        rowKey={(name) => name}
        sortBy="Subject"
        onPage={setShown}
        empty={empty}
        columns={[
          {
            title: "Subject",
            kind: "wide",
            sort: (name) => name,
            cell: (name) => (
              <>
                <a href={href("subject", { name })}>
                  <Name text={name} />
                </a>{" "}
                {summaries.get(name)?.deleted && <Badge tone="warning">soft-deleted</Badge>}
              </>
            ),
          },
          { title: "Type", kind: "short", cell: (name) => typeName(summaries.get(name)?.schema_type ?? NONE) },
          { title: "Latest version", kind: "number", cell: (name) => summaries.get(name)?.version ?? NONE },
          { title: "Schema id", kind: "number", cell: (name) => summaries.get(name)?.id ?? NONE },
          { title: "Compatibility", kind: "short", cell: (name) => summaries.get(name)?.compatibility ?? NONE },
        ]}
      />
    </>
  );
}
