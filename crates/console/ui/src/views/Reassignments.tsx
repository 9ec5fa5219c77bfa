// Reassignments and balancing, with their progress.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import {
  Await,
  Badge,
  Empty,
  Field,
  Incomplete,
  Meter,
  Name,
  Notice,
  Options,
  Page,
  Problem,
  Prose,
  TopicLink,
} from "../components/basics";
import { Change, Dialog, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { call, events, run, toFailure } from "../lib/api";
import { commandLine, words } from "../lib/command";
import { bytes, count, NONE } from "../lib/format";
import { type Loaded, useConsole, useForm, useLoad, useSettled } from "../lib/hooks";
import type { CommandOutput, Failure } from "../lib/types";

interface Move {
  topic: string;
  partition: number;
  replicas: number[];
  adding: number[];
  removing: number[];
  totalBytes: number;
  copiedBytes: number;
}

interface Job extends Omit<CommandOutput<unknown>, "result"> {
  words: string[];
  running: boolean;
  progress: [done: number, total: number, status: string] | null;
}

interface PlannedMove {
  topic: string;
  partition: number;
  from: number[];
  to: number[];
  bytes: number;
  /** The chosen log directories, by broker. */
  log_dirs: Record<string, string>;
}

type Plan = CommandOutput<PlannedMove[]>;

function describeMove({ from, to, log_dirs }: PlannedMove): string {
  if (from.join() !== to.join()) return `${from.join(", ")} → ${to.join(", ")}`;

  const targets = Object.entries(log_dirs).map(([broker, path]) => `${path} on broker ${broker}`);
  return targets.length > 0 ? `to ${targets.join(", ")}` : `stays on ${from.join(", ")}`;
}

export function Reassignments(): JSX.Element {
  const loaded = useLoad(
    "moves",
    (signal) => call<{ total: number; moves: Move[]; errors: Failure[] }>("reassignments", {}, signal),
    2,
  );
  const job = useLoad("job", (signal) => call<Job | null>("job", {}, signal), 1).data;
  const elect = (
    <Change
      title="Elect the preferred leaders"
      submit="Elect"
      words={["partition", "elect"]}
      done="Each available preferred replica leads its partition"
    >
      <p>Each partition's first replica becomes its leader, if it is in sync. No data is copied or lost.</p>
    </Change>
  );
  const actions = (
    <>
      <Open dialog={elect}>Elect preferred leaders</Open>
      <Open dialog={<Reassign />}>Reassign a topic</Open>
      <Open class="primary" dialog={<Balance />}>
        Balance the cluster
      </Open>
    </>
  );
  const without = (ids: number[], excluded: number[]): string => ids.filter((id) => !excluded.includes(id)).join(", ");
  return (
    <Page title="Reassignments" actions={actions}>
      {job && <JobStatus job={job} />}
      <Await loaded={loaded} needs="Describe on the cluster">
        {({ total, moves, errors }) => (
          <>
            <Incomplete errors={errors} />
            {moves.length < total && (
              <Notice>
                The first {count(moves.length)} of {count(total)} reassignments are listed.
              </Notice>
            )}
            <Table
              label="Reassignments"
              rows={moves}
              rowKey={(it) => `${it.topic} ${it.partition}`}
              empty={
                <Empty title="No partition is being reassigned">
                  After adding a broker, balance the cluster to give it replicas.
                </Empty>
              }
              columns={[
                { title: "Topic", cell: (it) => <TopicLink name={it.topic} /> },
                { title: "Partition", amount: (it) => it.partition },
                {
                  title: "Brokers",
                  kind: "short",
                  cell: (it) => `${without(it.replicas, it.adding)} → ${without(it.replicas, it.removing)}`,
                },
                {
                  title: "Copied",
                  kind: "short",
                  cell: (it) =>
                    it.totalBytes === 0 ? (
                      NONE
                    ) : (
                      <div class="metered">
                        <Meter value={it.copiedBytes / it.totalBytes} label="Copied" />
                        {bytes(it.copiedBytes)} of {bytes(it.totalBytes)}
                      </div>
                    ),
                },
                {
                  title: "Actions",
                  kind: "actions",
                  cell: (it) => (
                    <Open class="small" label={`Cancel ${it.topic}-${it.partition}`} dialog={<Cancel move={it} />}>
                      Cancel
                    </Open>
                  ),
                },
              ]}
            />
          </>
        )}
      </Await>
    </Page>
  );
}

function StopJob(): JSX.Element {
  const stop = async (): Promise<string[]> => {
    await call("job-dismiss");
    events.dispatchEvent(new Event("changed"));
    return ["Stopped the command"];
  };
  return (
    <Dialog title="Stop the command" submit="Stop" isDestructive onSubmit={stop}>
      <Notice tone="warning">
        Moves that have started continue, and the others are not started. On Kafka, a replication throttle stays until
        you run <code>ottla partition throttle none</code>.
      </Notice>
    </Dialog>
  );
}

function JobStatus({ job }: { job: Job }): JSX.Element {
  const [error, setError] = useState<Failure>();
  const dismiss = (): void =>
    void call("job-dismiss").then(
      () => events.dispatchEvent(new Event("changed")),
      (thrown) => setError(toFailure(thrown)),
    );
  const [done, total, status] = job.progress ?? [0, 1, "Planning…"];
  return (
    <section class="card" aria-label="Current command">
      <div class="section-header">
        <Badge tone={job.running ? "warning" : job.errors[0] ? "failed" : "good"}>
          {job.running ? "running" : job.errors[0] ? "failed" : "finished"}
        </Badge>
        <code>{commandLine(useConsole().brokers, job.words)}</code>
        <div class="actions">
          {job.running ? (
            <Open class="small" dialog={<StopJob />}>
              Stop
            </Open>
          ) : (
            <button type="button" class="small" onClick={dismiss}>
              Dismiss
            </button>
          )}
        </div>
      </div>
      {job.running && (
        <>
          <div class="metered">
            <Meter value={done / total} label="Progress" />
            <span role="status">{status}</span>
          </div>
          <small>
            It continues if you close this page. If it is stopped, or you sign out, only the moves that have started
            continue.
          </small>
        </>
      )}
      {job.warnings.slice(0, 5).map((it) => (
        <Notice key={it} tone="warning">
          <Prose text={it} />
        </Notice>
      ))}
      {[...job.errors.slice(0, 5), ...(error ? [error] : [])].map((it) => (
        <Problem key={it.message} error={it} />
      ))}
    </section>
  );
}

/** Runs a command with `--dry-run` once its words have settled. */
function usePlan(dryRun: string[] | null): Loaded<Plan> {
  const key = JSON.stringify(dryRun);
  return useLoad(
    useSettled(key) === key && dryRun ? key : null,
    (signal) => run(dryRun ?? [], signal) as Promise<Plan>,
  );
}

function PlanPreview({ loaded }: { loaded: Loaded<Plan> }): JSX.Element {
  return (
    <Await loaded={loaded}>
      {({ result, messages, warnings, errors }) => (
        <>
          {warnings.slice(0, 5).map((it) => (
            <Notice key={it} tone="warning">
              <Prose text={it} />
            </Notice>
          ))}
          {errors[0] && <Problem error={errors[0]} />}
          {messages[0] && <pre>{messages.join("\n")}</pre>}
          <Table
            label="Plan"
            rows={result}
            pageSize={6}
            rowKey={(it) => `${it.topic} ${it.partition}`}
            empty={<Notice tone="good">Nothing needs to move.</Notice>}
            columns={[
              { title: "Partition", cell: (it) => <Name text={`${it.topic}-${it.partition}`} /> },
              { title: "Move", cell: (it) => <Name text={describeMove(it)} /> },
              { title: "To copy", kind: "number", cell: (it) => bytes(it.bytes) },
            ]}
          />
        </>
      )}
    </Await>
  );
}

const THROTTLE_HINT = "Bytes per second per broker, such as 50MB, or none.";

function Balance(): JSX.Element {
  const [form, bind] = useForm({ throttle: "" });
  const plan = usePlan(words("cluster balance", [], { ...form, "dry-run": true }));
  return (
    <Change
      title="Balance the cluster"
      submit="Start"
      isJob
      isReady={Boolean(plan.data?.result[0])}
      words={words("cluster balance", [], { ...form, yes: true })}
    >
      <Field label="Throttle" hint={THROTTLE_HINT}>
        <input placeholder="the balancer's default" {...bind("throttle")} />
      </Field>
      <PlanPreview loaded={plan} />
    </Change>
  );
}

export function Reassign({ topic = "" }: { topic?: string }): JSX.Element {
  const [form, bind] = useForm({ topic, partitions: "", goal: "to", target: "", throttle: "100MB" });
  const options = {
    partition: form.partitions.split(/[\s,]+/).filter(Boolean),
    [form.goal]: form.target.trim().replace(/[\s,]+/g, ","),
    throttle: form.throttle,
  };
  const isComplete = form.topic !== "" && form.target !== "";
  const plan = usePlan(isComplete ? words("partition move", [form.topic], { ...options, "dry-run": true }) : null);
  return (
    <Change
      title="Reassign partitions"
      submit="Start"
      isJob
      isReady={Boolean(plan.data?.result[0])}
      words={words("partition move", [form.topic], options)}
    >
      <div class="row">
        <Field label="Topic">
          <input required {...bind("topic")} />
        </Field>
        <Field label="Partitions">
          <input placeholder="all, or 0,1" {...bind("partitions")} />
        </Field>
      </div>
      <div class="row">
        <Field label="Change">
          <select {...bind("goal")}>
            <Options
              of={[
                ["to", "The brokers"],
                ["replication-factor", "The replication factor"],
              ]}
            />
          </select>
        </Field>
        <Field label={form.goal === "to" ? "Broker ids" : "Replicas"}>
          <input required placeholder={form.goal === "to" ? "1,2,3" : "3"} {...bind("target")} />
        </Field>
      </div>
      <Field label="Throttle" hint={THROTTLE_HINT}>
        <input {...bind("throttle")} />
      </Field>
      {isComplete && <PlanPreview loaded={plan} />}
    </Change>
  );
}

function Cancel({ move }: { move: Move }): JSX.Element {
  return (
    <Change
      title={`Cancel the reassignment of ${move.topic}-${move.partition}`}
      submit="Cancel reassignment"
      isDestructive
      words={words("partition move", [move.topic], { partition: String(move.partition), cancel: true })}
    >
      <p>The partition stays on its old brokers. The {bytes(move.copiedBytes)} copied so far are discarded.</p>
    </Change>
  );
}
