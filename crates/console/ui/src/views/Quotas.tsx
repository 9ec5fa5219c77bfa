// Client quotas and their usage.

import type { JSX } from "preact";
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
  Search,
  Section,
  searched,
} from "../components/basics";
import { Change, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { query, statusRows } from "../lib/api";
import { words } from "../lib/command";
import { duration, NONE, quotaValue } from "../lib/format";
import { useConsole, useForm, useLoad } from "../lib/hooks";
import type { Quota, QuotaUsage } from "../lib/types";

const IP_QUOTA = "connection_creation_rate";
const QUOTAS = ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate", IP_QUOTA];
const LIMIT_HINT = "Per broker and second. Byte rates accept sizes such as 10MB.";

/** The options of `ottla quota alter` that name an entity. */
function entityOptions(components: Quota["components"]): Record<string, string[] | true> {
  const entries = Object.entries(components).map(([type, name]) => {
    const option = type === "client-id" ? "client" : type;
    return name === null ? [`${option}-defaults`, true] : [option, [name]];
  });
  return Object.fromEntries(entries);
}

export function Quotas(): JSX.Element {
  const loaded = useLoad("quotas", (signal) => query<Quota[]>(["quota", "list"], signal), 10);
  return (
    <Page
      title="Quotas"
      actions={
        <Open class="primary" dialog={<AddQuota />}>
          Add quota
        </Open>
      }
    >
      <div class="toolbar">
        <Search label="Search quotas" />
      </div>
      <Await loaded={loaded} needs="DescribeConfigs on the cluster">
        {(quotas) => (
          <Table
            label="Quotas"
            rows={searched(quotas, (it) => `${it.entity} ${it.quota}`)}
            rowKey={(it) => JSON.stringify([it.components, it.quota])}
            sortBy="Applies to"
            empty={
              <Empty title="No quotas">Add one to limit the traffic of a user, a client id or an IP address.</Empty>
            }
            columns={[
              { title: "Applies to", kind: "wide", sort: (it) => it.entity, cell: (it) => <Name text={it.entity} /> },
              {
                title: "Quota",
                kind: "short",
                sort: (it) => it.quota,
                cell: (it) => <span class="mono">{it.quota}</span>,
              },
              { title: "Limit", kind: "number", cell: (it) => quotaValue(it.quota, it.limit) },
              {
                title: "Actions",
                kind: "actions",
                cell: (it) => (
                  <>
                    <Open class="small" dialog={<EditQuota quota={it} />}>
                      Edit
                    </Open>
                    <Open class="small" dialog={<RemoveQuota quota={it} />}>
                      Remove
                    </Open>
                  </>
                ),
              },
            ]}
          />
        )}
      </Await>
      {useConsole().ottla && loaded.data?.[0] && <Usage />}
    </Page>
  );
}

function Usage(): JSX.Element {
  const loaded = useLoad("usage", (signal) => statusRows<QuotaUsage>("quotas", signal), 3);
  return (
    <Section title="Usage">
      <Await loaded={loaded}>
        {({ rows, errors }) => (
          <>
            <Incomplete errors={errors} />
            <Table
              label="Quota usage"
              rows={searched(rows, (it) => `${it.user} ${it.clientId} ${it.quota}`)}
              rowKey={(it) => JSON.stringify([it.broker, it.quota, it.user, it.clientId])}
              sortBy="Throttled"
              empty={
                <Empty title="No client with a quota is active">
                  Usage appears here while such a client sends requests.
                </Empty>
              }
              columns={[
                { title: "User", sort: (it) => it.user, cell: (it) => <Name text={it.user || "any"} /> },
                { title: "Client id", sort: (it) => it.clientId, cell: (it) => <Name text={it.clientId || "any"} /> },
                { title: "Quota", kind: "short", cell: (it) => <span class="mono">{it.quota}</span> },
                { title: "Broker", amount: (it) => it.broker },
                {
                  title: "Used",
                  kind: "short",
                  sort: (it) => -it.rate / it.limit,
                  cell: (it) => (
                    <div class="metered">
                      <Meter value={it.rate / it.limit} label="Used" tone={it.throttledMs > 0 ? "warning" : "good"} />
                      {quotaValue(it.quota, it.rate)} of {quotaValue(it.quota, it.limit)}
                    </div>
                  ),
                },
                {
                  title: "Throttled",
                  kind: "number",
                  sort: (it) => it.throttledMs,
                  cell: (it) =>
                    it.throttledMs > 0 ? (
                      <Badge tone="warning">{duration(it.throttledMs / 1000)} on average</Badge>
                    ) : (
                      NONE
                    ),
                },
              ]}
            />
          </>
        )}
      </Await>
    </Section>
  );
}

function AddQuota(): JSX.Element {
  const [form, bind] = useForm({ quota: "producer_byte_rate", user: "", client: "", ip: "", limit: "" });
  const names = Object.entries(
    form.quota === IP_QUOTA ? { ip: form.ip } : { user: form.user, "client-id": form.client },
  ).filter(([, name]) => name !== "");
  const entity = entityOptions(Object.fromEntries(names.map(([type, name]) => [type, name === "*" ? null : name])));
  const hint = "* sets the default.";
  return (
    <Change
      title="Add a quota"
      submit="Add quota"
      done="Set the quota"
      isReady={names.length > 0}
      words={words("quota alter", [], { ...entity, set: `${form.quota}=${form.limit}` })}
    >
      <Field label="Quota">
        <select {...bind("quota")}>
          <Options of={QUOTAS} />
        </select>
      </Field>
      {form.quota === IP_QUOTA ? (
        <Field label="IP address" hint={hint}>
          <input {...bind("ip")} />
        </Field>
      ) : (
        <div class="row">
          <Field label="User" hint={hint}>
            <input {...bind("user")} />
          </Field>
          <Field label="Client id" hint={hint}>
            <input {...bind("client")} />
          </Field>
        </div>
      )}
      <Field label="Limit" hint={LIMIT_HINT}>
        <input required {...bind("limit")} />
      </Field>
    </Change>
  );
}

function EditQuota({ quota }: { quota: Quota }): JSX.Element {
  const [form, bind] = useForm({ limit: String(quota.limit) });
  return (
    <Change
      title={`Edit ${quota.quota} of ${quota.entity}`}
      submit="Save"
      done="Set the quota"
      words={words("quota alter", [], { ...entityOptions(quota.components), set: `${quota.quota}=${form.limit}` })}
    >
      <Field label="Limit" hint={LIMIT_HINT}>
        <input required {...bind("limit")} />
      </Field>
    </Change>
  );
}

function RemoveQuota({ quota }: { quota: Quota }): JSX.Element {
  return (
    <Change
      title={`Remove ${quota.quota} of ${quota.entity}`}
      submit="Remove quota"
      isDestructive
      done="Removed the quota"
      words={words("quota alter", [], { ...entityOptions(quota.components), delete: quota.quota })}
    >
      <Notice tone="warning">
        The limit of {quotaValue(quota.quota, quota.limit)} no longer applies. A less specific quota may apply instead.
      </Notice>
    </Change>
  );
}
