// Open and hanging transactions, what they block, and all transactional ids.

import type { JSX } from "preact";
import {
  Await,
  Badge,
  Empty,
  GroupLink,
  Incomplete,
  Name,
  Notice,
  Page,
  Search,
  Section,
  searched,
  TopicLink,
} from "../components/basics";
import { Change, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { call, query, run } from "../lib/api";
import { words } from "../lib/command";
import { isBlocking, recordLink } from "../lib/diagnosis";
import { distance, duration, NONE, plural } from "../lib/format";
import { useLoad } from "../lib/hooks";
import type { GroupOffsets, Int, OpenTransaction } from "../lib/types";

interface Listing {
  id: string;
  state: string;
  producer_id: Int;
  coordinator: number;
}

export function Transactions(): JSX.Element {
  const open = useLoad("open", (signal) => run<OpenTransaction[]>(["txn", "open"], signal), 5);
  const all = useLoad("all", (signal) => query<Listing[]>(["txn", "list"], signal), 10);
  const topics = [...new Set(open.data?.result.filter(isBlocking).map((it) => it.topic))].slice(0, 100);
  const groups = useLoad(topics.join() || null, (signal) => call<GroupOffsets>("topic-groups", { topics }, signal), 10);
  return (
    <Page title="Transactions">
      <div class="toolbar">
        <Search label="Search transactions" />
      </div>
      <Section title="Open transactions">
        <Await loaded={open}>
          {({ result, errors }) => (
            <>
              <Incomplete errors={errors} />
              {result.some((it) => it.not_permitted) && (
                <Notice>To tell whether a transaction hangs, you need Describe on all transactional ids.</Notice>
              )}
              <Table
                label="Open transactions"
                rows={searched(result, (it) => `${it.topic} ${it.transactional_id}`).toSorted(
                  (one, other) => Number(other.hangs) - Number(one.hangs),
                )}
                rowKey={(it) => `${it.topic} ${it.partition} ${it.producer_id}`}
                empty={
                  <Empty title="No open transactions">
                    Nothing holds back consumers with <code>isolation.level=read_committed</code>.
                  </Empty>
                }
                columns={[
                  {
                    title: "State",
                    kind: "short",
                    cell: (it) => (
                      <Badge tone={it.hangs ? "failed" : isBlocking(it) && !it.not_permitted ? "warning" : "note"}>
                        {it.hangs ? "hanging" : "open"}
                      </Badge>
                    ),
                  },
                  { title: "Topic", sort: (it) => it.topic, cell: (it) => <TopicLink name={it.topic} /> },
                  { title: "Partition", amount: (it) => it.partition },
                  {
                    title: "First offset",
                    kind: "number",
                    cell: (it) => (
                      <a href={recordLink(it.topic, it.partition, String(it.from_offset))}>{it.from_offset}</a>
                    ),
                  },
                  { title: "Producer", cell: (it) => <Name text={it.transactional_id ?? `id ${it.producer_id}`} /> },
                  { title: "Open for", amount: (it) => it.open_for_seconds, format: duration },
                  { title: "Idle for", amount: (it) => it.silent_for_seconds, format: duration },
                  {
                    title: "Blocks",
                    cell: (it) =>
                      isBlocking(it) && groups.data ? <Blocked transaction={it} groups={groups.data} /> : NONE,
                  },
                  { title: "Actions", kind: "actions", cell: (it) => !it.not_permitted && <End transaction={it} /> },
                ]}
              />
            </>
          )}
        </Await>
      </Section>
      <Section title="Transactional ids">
        <Await loaded={all}>
          {(rows) => (
            <Table
              label="Transactional ids"
              rows={searched(rows, (it) => `${it.id} ${it.state}`)}
              rowKey={(it) => it.id}
              sortBy="Transactional id"
              empty={
                <Empty title="No transactional ids">
                  One appears when a producer calls <code>initTransactions</code>.
                </Empty>
              }
              columns={[
                { title: "Transactional id", kind: "wide", sort: (it) => it.id, cell: (it) => <Name text={it.id} /> },
                { title: "State", kind: "short", sort: (it) => it.state, cell: (it) => <Badge>{it.state}</Badge> },
                { title: "Producer id", kind: "number", cell: (it) => it.producer_id },
                { title: "Coordinator", amount: (it) => it.coordinator },
              ]}
            />
          )}
        </Await>
      </Section>
    </Page>
  );
}

/** The groups that have not passed the transaction; one that has must read uncommitted records. */
function Blocked({
  transaction: { topic, partition, from_offset },
  groups,
}: {
  transaction: OpenTransaction;
  groups: GroupOffsets;
}): JSX.Element {
  const consumers = groups.offsets.filter((it) => it.topic === topic && it.partition === partition);
  const waiting = consumers.filter((it) => BigInt(it.committed ?? 0) <= BigInt(from_offset));
  const records = distance(from_offset, consumers[0]?.end ?? null);
  return (
    <>
      {records !== null && <div>{plural(records, "record")}</div>}
      {waiting.slice(0, 5).map((it) => (
        <div key={it.group}>
          <GroupLink id={it.group} />
        </div>
      ))}
      {waiting.length > 5 && `and ${plural(waiting.length - 5, "more group")}`}
      {waiting.length === 0 && <span class="muted">{groups.unchecked > 0 ? "no known group" : "no group"}</span>}
    </>
  );
}

function End({
  transaction: { topic, partition, from_offset, hangs, transactional_id },
}: {
  transaction: OpenTransaction;
}): JSX.Element {
  if (!hangs && transactional_id !== null) {
    const dialog = (
      <Change
        title={`Fence ${transactional_id}`}
        submit="Fence and abort"
        isDestructive
        words={words("txn fence", [transactional_id], { yes: true })}
      >
        <Notice tone="failed">
          This aborts the producer's current transaction in all its partitions, so read_committed consumers never see
          those records. The producer fails and must be restarted.
        </Notice>
      </Change>
    );
    return (
      <Open class="small" dialog={dialog}>
        Fence
      </Open>
    );
  }
  const dialog = (
    <Change
      title={`Abort the transaction in ${topic}-${partition}`}
      submit="Abort transaction"
      isDestructive
      words={words("txn abort", [topic, String(partition), String(from_offset)], { yes: true })}
    >
      <Notice tone="failed">
        Consumers with read_committed will never see this transaction's records from offset {from_offset} on, even if it
        was committed in other partitions.
      </Notice>
    </Change>
  );
  return (
    <Open class="small" dialog={dialog}>
      Abort
    </Open>
  );
}
