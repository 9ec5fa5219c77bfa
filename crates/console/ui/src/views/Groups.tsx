// The list of groups.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Await, Badge, Empty, GroupLink, Page, Search, searched } from "../components/basics";
import { Table } from "../components/Table";
import { call, query } from "../lib/api";
import { count, lagText, NONE } from "../lib/format";
import { useLoad, useSettled } from "../lib/hooks";
import type { Int } from "../lib/types";

interface Listing {
  group: string;
  state: string;
  kind: string;
  protocol: string;
}

interface Summary {
  id: string;
  members?: number;
  lag?: Int | null;
  knownLag?: Int;
  error?: string;
}

/** With up to this many groups, the lag of all is loaded, so that the list can be sorted by it. */
const SORTABLE_MAX = 200;

export function GroupState({ state }: { state: string }): JSX.Element {
  return (
    <Badge tone={state === "Stable" ? "good" : ["Empty", "Dead", ""].includes(state) ? "note" : "warning"}>
      {state || "unknown"}
    </Badge>
  );
}

export function Groups(): JSX.Element {
  const loaded = useLoad("groups", (signal) => query<Listing[]>(["group", "list"], signal), 5);
  const [onPage, setOnPage] = useState<string[]>([]);
  const isSortable = (loaded.data?.length ?? 0) <= SORTABLE_MAX;
  const ids = useSettled(JSON.stringify((isSortable ? loaded.data?.map((it) => it.group) : onPage.toSorted()) ?? []));
  const lags = useLoad(
    ids === "[]" ? null : ids,
    (signal) => call<Summary[]>("group-lags", { ids: JSON.parse(ids) }, signal),
    5,
  );
  const summaries = new Map(lags.data?.map((it) => [it.id, it]));
  const column = (title: string, field: "members" | "knownLag", text: (summary: Summary) => string) => ({
    title,
    kind: "number" as const,
    ...(isSortable && { sort: (it: Listing): number => Number(summaries.get(it.group)?.[field] ?? -1) }),
    cell: (it: Listing): JSX.Element => {
      const summary = summaries.get(it.group);
      return (
        <span title={summary?.error ?? lags.error?.message}>{summary && !summary.error ? text(summary) : NONE}</span>
      );
    },
  });
  return (
    <Page title="Groups">
      <div class="toolbar">
        <Search label="Search groups" />
      </div>
      <Await loaded={loaded}>
        {(groups) => (
          <Table
            label="Groups"
            rows={searched(groups, (it) => `${it.group} ${it.kind} ${it.state}`)}
            rowKey={(it) => it.group}
            sortBy="Group"
            onPage={setOnPage}
            empty={
              <Empty title="No groups">
                <p>
                  A group appears when a consumer joins it, as with <code>ottla consume TOPIC --group NAME</code>.
                </p>
              </Empty>
            }
            columns={[
              { title: "Group", kind: "wide", sort: (it) => it.group, cell: (it) => <GroupLink id={it.group} /> },
              {
                title: "Type",
                kind: "short",
                sort: (it) => it.kind,
                cell: (it) =>
                  (it.kind || "classic") +
                  (["", "consumer", it.kind].includes(it.protocol) ? "" : ` (${it.protocol.slice(0, 30)})`),
              },
              { title: "State", kind: "short", sort: (it) => it.state, cell: (it) => <GroupState state={it.state} /> },
              column("Members", "members", (it) => count(it.members)),
              column("Lag", "knownLag", (it) => lagText(it.lag ?? null, it.knownLag ?? 0)),
            ]}
          />
        )}
      </Await>
    </Page>
  );
}
