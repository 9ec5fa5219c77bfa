// The clients that are connected to the brokers.

import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import { Await, Badge, Empty, Incomplete, Name, Notice, Page, Search, searched, Toggle } from "../components/basics";
import { Table } from "../components/Table";
import { type BrokerRows, statusRows } from "../lib/api";
import { covers, throttled } from "../lib/diagnosis";
import { bytes, count, duration, NONE } from "../lib/format";
import { useConsole, useLoad, usePrevious } from "../lib/hooks";
import { href, parameter } from "../lib/router";
import type { Connection, QuotaUsage } from "../lib/types";

/** The connections with the same client id, user, software and host. */
interface Client {
  key: string;
  clientId: string;
  principal: string | null;
  software: string;
  host: string;
  connections: number;
  seconds: number;
  throttledMs: number;
  /** Bytes per second to and from the brokers; undefined until there are two snapshots. */
  rates: [sent: number, received: number] | undefined;
  apis: Set<string>;
}

const NODE_APIS = /^(BrokerHeartbeat|BrokerRegistration|ControllerRegistration|Envelope|AlterPartition)$/;

function isInternal({ clientId, apis }: Connection): boolean {
  return (
    clientId.startsWith("ottla-console") ||
    /^(ottla-(node|broker|controller|replica|raft)|broker-\d+-|raft-client-)/.test(clientId) ||
    apis.length === 0 ||
    apis.some((it) => NODE_APIS.test(it.name))
  );
}

function aggregate(
  now: BrokerRows<Connection> | undefined,
  before: BrokerRows<Connection> | undefined,
  withInternal: boolean,
): Client[] {
  const earlier = new Map(before?.rows.map((it) => [`${it.broker} ${it.address}`, it]));
  const seconds = now && before ? (now.atMs - before.atMs) / 1000 : 0;
  const clients = new Map<string, Client>();
  for (const it of now?.rows.filter((it) => withInternal || !isInternal(it)) ?? []) {
    const { clientId, principal } = it;
    const [software, host] = [`${it.softwareName} ${it.softwareVersion}`.trim(), it.address.replace(/:\d+$/, "")];
    const key = JSON.stringify([clientId, principal, software, host]);
    const client: Client = clients.get(key) ?? {
      key,
      clientId,
      principal,
      software,
      host,
      connections: 0,
      seconds: 0,
      throttledMs: 0,
      rates: undefined,
      apis: new Set(),
    };
    clients.set(key, client);
    client.connections += 1;
    client.seconds = Math.max(client.seconds, it.connectedSeconds);
    // Connections are throttled at the same time, so their sum could exceed the client's age.
    client.throttledMs = Math.max(client.throttledMs, it.throttledMs);
    for (const api of it.apis) client.apis.add(`${api.name} v${api.versions.join("/")}`);
    const old =
      earlier.get(`${it.broker} ${it.address}`) ??
      (it.connectedSeconds <= seconds ? { receivedBytes: 0, sentBytes: 0 } : it);
    const rate = (field: "receivedBytes" | "sentBytes"): number => Math.max(it[field] - old[field], 0) / seconds;
    if (seconds > 0)
      client.rates = [(client.rates?.[0] ?? 0) + rate("receivedBytes"), (client.rates?.[1] ?? 0) + rate("sentBytes")];
  }
  return [...clients.values()];
}

export function Clients(): JSX.Element {
  const loaded = useLoad("clients", (signal) => statusRows<Connection>("clients", signal), 3);
  const usages = throttled(useLoad("quotas", (signal) => statusRows<QuotaUsage>("quotas", signal), 5).data?.rows ?? []);
  const [previous, withInternal] = [usePrevious(loaded.data), parameter("internal") !== ""];
  const clients = useMemo(() => aggregate(loaded.data, previous, withInternal), [loaded.data, previous, withInternal]);
  const perSecond = (rate: number | null | undefined): string => (rate == null ? NONE : `${bytes(rate)}/s`);
  const throttling = (it: Client): JSX.Element | string => {
    if (it.throttledMs === 0) return NONE;
    const usage = usages.find((usage) => covers(usage, it.clientId, it.principal));
    return (
      <>
        {usage && (
          <a href={href("quotas")}>
            <Badge tone="warning">{usage.quota}</Badge>
          </a>
        )}{" "}
        {duration(it.throttledMs / 1000)}
      </>
    );
  };
  if (useConsole().ottla === false)
    return (
      <Page title="Clients">
        <Empty title="Only Ottla brokers list their clients">Kafka has no API for this.</Empty>
      </Page>
    );
  return (
    <Page title="Clients">
      <div class="toolbar">
        <Search label="Search clients" />
        <Toggle name="internal" label="Nodes and consoles" />
      </div>
      <Await loaded={loaded} needs="DescribeConfigs on the cluster">
        {({ rows, total, errors }) => (
          <>
            <Incomplete errors={errors} />
            {rows.length < total && (
              <Notice>
                This covers the {count(rows.length)} throttled or busiest of {count(total)} connections.
              </Notice>
            )}
            <Table
              label="Clients"
              rows={searched(clients, (it) => it.key)}
              rowKey={(it) => it.key}
              sortBy="Client id"
              empty={
                <Empty title="No clients are connected">
                  Producers, consumers and admin clients appear here while they are connected.
                </Empty>
              }
              columns={[
                {
                  title: "Client id",
                  sort: (it) => it.clientId,
                  cell: (it) => (
                    <details>
                      <summary>
                        <Name text={it.clientId || "(none)"} />
                      </summary>
                      <small>{[...it.apis].sort().join(", ")}</small>
                    </details>
                  ),
                },
                {
                  title: "Software",
                  sort: (it) => it.software,
                  cell: (it) => <Name text={it.software || "unknown"} />,
                },
                {
                  title: "User",
                  sort: (it) => it.principal,
                  cell: (it) => <Name text={it.principal?.replace(/^User:/, "") ?? NONE} />,
                },
                { title: "Host", kind: "short", sort: (it) => it.host, cell: (it) => it.host },
                { title: "Connections", amount: (it) => it.connections },
                { title: "Age", amount: (it) => it.seconds, format: duration },
                { title: "Sends", amount: (it) => it.rates?.[0], format: perSecond },
                { title: "Receives", amount: (it) => it.rates?.[1], format: perSecond },
                { title: "Throttled", kind: "number", sort: (it) => it.throttledMs, cell: throttling },
              ]}
            />
          </>
        )}
      </Await>
    </Page>
  );
}
