// The pure parts of the page.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { quote, words } from "../src/lib/command";
import { diagnose, type Evidence, rebalanceLoop } from "../src/lib/diagnosis";
import { bytes, count, distance, ranges, time, visible } from "../src/lib/format";
import { indentJson, unescapeJson } from "../src/lib/json";
import { combineTraffic } from "../src/lib/traffic";
import type { Connection, GroupEvent, GroupPartition, Member } from "../src/lib/types";

test("a shell reads a quoted word back unchanged", () => {
  const all = [
    "plain",
    "",
    "a b",
    "it's",
    "$(id)`id`",
    "line\nbreak'\\!",
    "\u001b[2J",
    "\u202e",
    "é😀",
    "~",
    "*",
    "=ls",
    "a;b",
    "#",
  ];
  const output = execFileSync("bash", ["-c", `printf '%s\\0' ${all.map(quote).join(" ")}`]).toString();
  assert.deepEqual(output.split("\0").slice(0, -1), all);
  assert.ok(all.map(quote).every((it) => visible(it) === it && !it.includes("\n")));
});

test("names and values cannot become options", () => {
  assert.deepEqual(words("group delete", ["--dry-run"], { yes: true }), [
    "group",
    "delete",
    "--yes",
    "--",
    "--dry-run",
  ]);
  assert.deepEqual(words("a b", ["n"], { x: "-1", y: "", z: ["", "2"], w: false }), [
    "a",
    "b",
    "n",
    "--x=-1",
    "--z",
    "",
    "--z",
    "2",
  ]);
});

test("numbers are exact, and odd values do not break formatting", () => {
  assert.equal(count(distance("9007199254740993", "9223372036854775807")), "9,214,364,837,600,034,814");
  assert.deepEqual([0, 0.4, 1023, 1536, 2 ** 40].map(bytes), ["0 B", "0 B", "1023 B", "1.5 KiB", "1 TiB"]);
  assert.deepEqual([-1, "9223372036854775807"].map(time), ["–", "9223372036854775807"]);
  assert.equal(ranges([7, 0, 1, 2, 5, 8]), "0–2, 5, 7–8");
});

test("indenting JSON changes only whitespace", () => {
  const indent = (json: string): string =>
    indentJson(json)
      .map((it) => it.text)
      .join("");
  assert.equal(
    indent('{"a":[1.10,{ }],"b\\"":"x, {y}"}'),
    '{\n  "a": [\n    1.10,\n    {}\n  ],\n  "b\\"": "x, {y}"\n}',
  );
  assert.equal(indent('{"cut":"of'), '{\n  "cut": "of');
  assert.ok(indent("[".repeat(100_000)).length < 100_000 * 51);
});

test("unescaping JSON changes neither its meaning nor what is invisible", () => {
  const json = String.raw`["Zo\u00EB \ud83d\ude00","\\u00eb","\u0022\u202e\u00a0\ud83d\n"]`;

  assert.equal(unescapeJson(json), String.raw`["Zo${"ë 😀"}","\\u00eb","\u0022\u202e\u00a0\ud83d\n"]`);
  assert.deepEqual(JSON.parse(unescapeJson(json)), JSON.parse(json));
});

test("traffic adds rates, takes the slowest latency, and waits for the last broker", () => {
  const { times, bytesIn, produceP99 } = combineTraffic(
    [
      {
        intervalMs: 5000,
        rangeMs: [5000, 20_000],
        samples: [
          [5000, 1, 0, 0, [1, 2000], null],
          [20_000, 9, 0, 0, null, null],
        ],
      },
      { intervalMs: 5000, rangeMs: [5000, 15_000], samples: [[5000, 2, 0, 0, [1, 1000], null]] },
    ],
    60_000,
  );
  assert.deepEqual(
    [times, bytesIn, produceP99],
    [
      [5, 10, 15],
      [3, 0, 0],
      [0.002, null, null],
    ],
  );
  assert.deepEqual(combineTraffic([], 60_000).times, []);
});

/** One rebalance per cause, ten seconds apart. */
function events(...causes: [change: string, why?: string][]): GroupEvent[] {
  return causes.flatMap(([change, why], at) =>
    [change, "rebalance began", "rebalance ended"].map((it) => ({
      atMs: at * 10_000,
      group: "g",
      change: it,
      member: "m",
      why: it === change ? (why ?? null) : null,
    })),
  );
}

test("a rebalance loop is told from a group that starts or stops", () => {
  const [joined, left, slow]: [[string], [string], [string, string]] = [
    ["joined"],
    ["left"],
    ["was removed", "too slow in a rebalance"],
  ];
  assert.deepEqual(rebalanceLoop(events(joined, joined, joined, joined, left, left, left, left), 90_000), []);
  const loop = events(joined, slow, joined, slow, joined, left, joined, slow);
  assert.match(rebalanceLoop(loop, 90_000)[0]?.advice ?? "", /max\.poll\.interval\.ms/);
  assert.deepEqual(rebalanceLoop(loop, 3_600_000), [], "the loop is over");
  const closed: [string, string] = ["left", "the consumer is being closed"];
  const restarts = events(closed, joined, closed, joined, closed, joined);
  assert.deepEqual(
    [3, 1].map((members) => rebalanceLoop(restarts, 90_000, members).length),
    [0, 1],
  );
});

test("only evidence about the group becomes a finding", () => {
  const offsets = [
    {
      topic: "t",
      partition: 0,
      committed: 5,
      start: 0,
      end: 9,
      denied: false,
      lag: 4,
      lag_seconds: 80,
      client_id: "c",
    },
  ];
  const group = {
    group: "g",
    state: "Stable",
    protocol: "consumer",
    assignor: "",
    coordinator: 1,
    members: [{ client_id: "c" } as Member],
    offsets,
    total_lag: 4,
    known_lag: 4,
  };
  const titles = (evidence: Partial<Evidence>): string[] =>
    diagnose({
      nowMs: 70_000,
      group,
      transactions: [],
      events: [],
      usages: [],
      connections: [],
      quotas: [],
      ...evidence,
    }).map((it) => it.title);
  const transaction = {
    topic: "t",
    partition: 0,
    from_offset: 5,
    producer_id: 1,
    transactional_id: "x",
    silent_for_seconds: 0,
    open_for_seconds: 1,
    hangs: false,
    not_permitted: false,
  };
  assert.deepEqual(titles({ transactions: [transaction, { ...transaction, partition: 1, hangs: true }] }), []);
  assert.deepEqual(titles({ transactions: [{ ...transaction, open_for_seconds: 40 }] }), [
    "Transaction x has been open for 40 s",
  ]);
  const usages = [{ quota: "consumer_byte_rate", user: "alice", clientId: "", limit: 1, rate: 2, throttledMs: 5 }];
  const connection = (principal: string): Connection[] => [{ clientId: "c", principal } as Connection];
  assert.deepEqual(titles({ usages, connections: connection("User:bob") }), []);
  assert.deepEqual(titles({ usages, connections: connection("User:alice") }), ["A quota throttles user alice"]);
  const passed = { ...transaction, from_offset: 4, open_for_seconds: 40 };
  assert.deepEqual(titles({ transactions: [passed] }), [], "the group reads uncommitted records");
  const hidden = { ...transaction, transactional_id: null, open_for_seconds: null, not_permitted: true };
  assert.deepEqual(titles({ transactions: [hidden] }), []);
  assert.match(titles({ transactions: [{ ...hidden, silent_for_seconds: 40 }] }).join(), /^An open transaction holds/);
  const changed = (change: Partial<GroupPartition>): string =>
    titles({ group: { ...group, offsets: offsets.map((it) => ({ ...it, ...change })) } }).join();
  assert.equal(changed({ end: null, lag: null }), "1 partition did not report an end offset");
  assert.equal(changed({ end: null, lag: null, denied: true }), "The lag of 1 partition is hidden from you");
  assert.equal(changed({ committed: null, lag: null }), "The group has never committed in 1 assigned partition");
  assert.equal(changed({ committed: null, start: 9, lag: 0 }), "");
  assert.equal(changed({ start: 6 }), "Records were deleted before the group consumed them");
  const stalled = (seconds: number): Partial<Evidence> => ({
    group: { ...group, offsets: offsets.map((it) => ({ ...it, stalled_seconds: seconds })) },
  });
  assert.deepEqual(titles(stalled(5)), [], "the group is slow, but moves");
  assert.match(titles(stalled(70)).join(), /^The group has not committed past a record/);
  assert.equal(titles({ ...stalled(70), transactions: [{ ...transaction, hangs: true }] }).length, 1);
  assert.match(titles({ events: events(["joined"]).slice(0, -1) }).join(), /^A rebalance has been running/);
});
