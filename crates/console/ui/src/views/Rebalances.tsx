// A group's rebalances on a timeline, each with its causes.

import type { JSX } from "preact";
import { Badge, Empty, Name } from "../components/basics";
import { Table } from "../components/Table";
import { type Rebalance, rebalances } from "../lib/diagnosis";
import { duration, NONE, time } from "../lib/format";
import type { GroupEvent } from "../lib/types";

const CAUSES_MAX = 5;

const isRemoval = (event: GroupEvent): boolean => event.change === "was removed";

export function Rebalances({ events, nowMs }: { events: GroupEvent[]; nowMs: number }): JSX.Element {
  const all = rebalances(events).map((it, at) => ({ ...it, at }));
  const startMs = Math.min(all[0]?.startMs ?? nowMs, nowMs - 60_000);
  const percent = (millis: number): string => `${(100 * millis) / (nowMs - startMs)}%`;
  const endOf = (it: Rebalance): number => it.endMs ?? (it.hasBegun ? nowMs : it.startMs);
  return (
    <>
      {all.length > 0 && (
        <figure class="plot">
          <figcaption>
            <strong>Timeline</strong>
            <span class="legend">
              <i class="voluntary" />
              rebalance
            </span>
            <span class="legend">
              <i class="removal" />
              rebalance after a member was removed
            </span>
          </figcaption>
          <div class="timeline" aria-hidden="true">
            {all.map((it) => (
              <i
                key={it.at}
                class={it.events.some(isRemoval) ? "removal" : "voluntary"}
                title={time(it.startMs)}
                style={{ left: percent(Math.min(it.startMs, nowMs) - startMs), width: percent(endOf(it) - it.startMs) }}
              />
            ))}
          </div>
          <div class="timeline-axis muted">
            <span>{time(startMs).slice(0, 19)}</span>
            <span>now</span>
          </div>
        </figure>
      )}
      <Table
        label="Rebalances"
        rows={all.toReversed()}
        rowKey={(it) => it.at}
        empty={
          <Empty title="No rebalances on record">
            The coordinator keeps recent events in memory, and starts over when it changes or restarts.
          </Empty>
        }
        columns={[
          { title: "Started", kind: "short", cell: (it) => time(it.startMs).slice(0, 19) },
          {
            title: "Took",
            kind: "number",
            cell: (it) =>
              it.endMs !== undefined ? (
                duration((it.endMs - it.startMs) / 1000)
              ) : it.hasBegun ? (
                <Badge tone="warning">in progress</Badge>
              ) : (
                NONE
              ),
          },
          { title: "Causes", kind: "wide", cell: (it) => <Causes events={it.events} /> },
          { title: "Result", kind: "short", cell: (it) => it.outcome?.replace(/, took .*/, "") ?? NONE },
        ]}
      />
    </>
  );
}

function Causes({ events }: { events: GroupEvent[] }): JSX.Element {
  if (events.length === 0)
    return <span class="muted">No member joined or left; a subscription or a topic may have changed.</span>;
  return (
    <>
      {events.slice(0, CAUSES_MAX).map((it, at) => (
        <div key={at} class="cause">
          <Badge tone={isRemoval(it) ? "failed" : it.change === "joined" ? "good" : "warning"}>{it.change}</Badge>
          {it.why && <Name text={it.why} />}{" "}
          <span class="mono muted">
            <Name text={it.member ?? ""} />
          </span>
        </div>
      ))}
      {events.length > CAUSES_MAX && <span class="muted">and {events.length - CAUSES_MAX} more</span>}
    </>
  );
}
