// Turns the output of `ottla cluster health` into what the overview shows.

import type { Finding, Link } from "./diagnosis";
import { count } from "./format";
import { href } from "./router";
import type { HealthFinding } from "./types";

const AFFECTED_MAX = 8;
const PARTITION_PROBLEMS = [
  "offline_partitions",
  "unreachable_leaders",
  "stalled_partitions",
  "under_min_isr",
  "under_replicated",
  "stuck_reassignments",
];

/** One finding for each cause, with the symptoms that follow it. */
export function groupByCause(all: HealthFinding[]): Finding[] {
  const causes: Finding[] = [];

  for (const it of all) {
    const cause = it.cause === null ? undefined : causes.at(-1);

    if (cause) {
      // The advice for the cause is enough, unless the symptom is an outage.
      const advice = it.severity === "failed" ? it.advice : "";
      cause.symptoms = [...(cause.symptoms ?? []), { ...toFinding(it), advice }];
    } else {
      causes.push(toFinding(it));
    }
  }
  return causes;
}

export function toFinding(it: HealthFinding): Finding {
  const finding: Finding = { severity: it.severity, title: it.detail, advice: it.advice };
  if (it.detail_names_affected || it.affected.length === 0) return finding;

  const shown = it.affected.slice(0, AFFECTED_MAX);
  const hidden = it.affected.length - shown.length;
  const more = hidden > 0 ? ` and ${count(hidden)} more` : "";

  if (PARTITION_PROBLEMS.includes(it.problem)) return { ...finding, links: shown.map(partitionLink), detail: more };

  const label = shown.every((name) => /^\d+$/.test(name)) ? "Affected nodes" : "Affected";
  return { ...finding, detail: `${label}: ${shown.join(", ")}${more}` };
}

function partitionLink(partition: string): Link {
  return [partition, href("topic", { name: partition.replace(/-\d+$/, ""), tab: "partitions" })];
}
