// ACLs, and why an operation is denied.

import type { JSX } from "preact";
import {
  Await,
  Badge,
  Empty,
  Field,
  Name,
  Notice,
  Options,
  Page,
  Prose,
  Search,
  searched,
  selectedTab,
  Tabs,
} from "../components/basics";
import { Change, CommandLine, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { query } from "../lib/api";
import { words } from "../lib/command";
import { type Binding, useConsole, useForm, useLoad } from "../lib/hooks";
import { href, navigate, parameter } from "../lib/router";
import type { Acl } from "../lib/types";

interface Explanation {
  principal: string;
  allowed: boolean;
  reason: string;
  acls: Acl[];
  commands: string[];
  notes: string[];
}

const TABS: [string, string][] = [
  ["list", "All ACLs"],
  ["explain", "Why is this denied?"],
];
const OPERATIONS = [
  "read",
  "write",
  "describe",
  "create",
  "delete",
  "alter",
  "describe-configs",
  "alter-configs",
  "cluster-action",
  "idempotent-write",
];
const RESOURCES = ["topic", "group", "transactional-id", "cluster"];
const REASONS: Record<string, string> = {
  "super user": "The user is in `super.users`.",
  "no authorizer": "The brokers have no authorizer, so everything is allowed.",
  "no ACL is for it": "No ACL matches the resource, and `allow.everyone.if.no.acl.found` is true.",
  "no ACL allows it": "No ACL allows it.",
  "allowed by ACL": "This ACL allows it.",
  "denied by ACL": "A deny ACL overrides any ACL that allows it.",
};

const optionName = (name: string): string => name.toLowerCase().replaceAll("_", "-");
const resourceOption = (type: string, name: string): Record<string, string[] | boolean> => ({
  [type]: type === "cluster" || [name],
});

export function Acls(): JSX.Element {
  return (
    <Page
      title="ACLs"
      actions={
        <Open class="primary" dialog={<Grant />}>
          Add ACL
        </Open>
      }
    >
      <Tabs page="acls" keep={{}} tabs={TABS} />
      {selectedTab(TABS) === "list" ? <List /> : <Explain key={location.search} />}
    </Page>
  );
}

function List(): JSX.Element {
  const loaded = useLoad("acls", (signal) => query<Acl[]>(["acl", "list"], signal), 10);
  if (loaded.error?.message.includes("SECURITY_DISABLED")) {
    return (
      <Empty title="The brokers have no authorizer">
        <p>
          Every client may do everything. To use ACLs, set <code>authorizer.class.name</code> and{" "}
          <code>super.users</code>.
        </p>
      </Empty>
    );
  }
  return (
    <>
      <div class="toolbar">
        <Search label="Search ACLs" />
      </div>
      <Await loaded={loaded} needs="Describe on the cluster">
        {(acls) => (
          <AclTable
            acls={searched(acls, (it) => Object.values(it).join(" "))}
            empty={<Empty title="No ACLs">Add one to give a user access.</Empty>}
          />
        )}
      </Await>
    </>
  );
}

function AclTable({ acls, empty }: { acls: Acl[]; empty: JSX.Element | null }): JSX.Element {
  return (
    <Table
      label="ACLs"
      rows={acls}
      rowKey={(it) => JSON.stringify(it)}
      sortBy="Principal"
      empty={empty}
      columns={[
        { title: "Principal", sort: (it) => it.principal, cell: (it) => <Name text={it.principal} /> },
        {
          title: "Permission",
          sort: (it) => it.permission,
          cell: (it) => <Badge tone={it.permission === "ALLOW" ? "good" : "failed"}>{optionName(it.permission)}</Badge>,
        },
        { title: "Operation", kind: "short", sort: (it) => it.operation, cell: (it) => optionName(it.operation) },
        {
          title: "Resource",
          sort: (it) => it.resourceType + it.resource,
          cell: (it) => (
            <>
              <span class="muted">{optionName(it.resourceType)}</span> <Name text={it.resource} />{" "}
              {it.patternType === "PREFIXED" && <Badge>prefix</Badge>}
            </>
          ),
        },
        { title: "Host", cell: (it) => <Name text={it.host === "*" ? "any" : it.host} /> },
        {
          title: "Actions",
          kind: "actions",
          cell: (it) =>
            RESOURCES.includes(optionName(it.resourceType)) && (
              <Open class="small" dialog={<Revoke acl={it} />}>
                Remove
              </Open>
            ),
        },
      ]}
    />
  );
}

function ResourceFields({ type, bind }: { type: string; bind: (name: "type" | "name") => Binding }): JSX.Element {
  return (
    <>
      <Field label="Resource type">
        <select {...bind("type")}>
          <Options of={RESOURCES} />
        </select>
      </Field>
      {type !== "cluster" && (
        <Field label="Resource name">
          <input required {...bind("name")} />
        </Field>
      )}
    </>
  );
}

function Explain(): JSX.Element {
  const asked = {
    user: parameter("user"),
    operation: parameter("operation") || "read",
    type: parameter("type") || "topic",
    name: parameter("resource"),
    host: parameter("host"),
  };
  const [form, bind] = useForm({ ...asked, user: asked.user || (useConsole().user ?? "") });
  const command = words("acl explain", [asked.user, asked.operation], {
    ...resourceOption(asked.type, asked.name),
    host: asked.host,
  });
  const loaded = useLoad(asked.user ? JSON.stringify(command) : null, (signal) => query<Explanation>(command, signal));
  const submit = (event: Event): void => {
    event.preventDefault();
    navigate(href("acls", { tab: "explain", ...form, name: null, resource: form.name }));
  };
  return (
    <>
      <form class="controls row" onSubmit={submit}>
        <Field label="User">
          <input required {...bind("user")} />
        </Field>
        <Field label="Operation">
          <select {...bind("operation")}>
            <Options of={OPERATIONS} />
          </select>
        </Field>
        <ResourceFields type={form.type} bind={bind} />
        <Field label="Client address">
          <input placeholder="any" {...bind("host")} />
        </Field>
        <button type="submit" class="primary">
          Explain
        </button>
      </form>
      {!asked.user ? (
        <Empty title="Name a user and what they try to do">
          The console runs the brokers' authorizer on the current ACLs, and shows which rule decides.
        </Empty>
      ) : (
        <Await loaded={loaded} needs="Describe on the cluster. Send the address of this page to an administrator">
          {({ principal, allowed, reason, acls, commands, notes }) => (
            <>
              <Notice tone={allowed ? "good" : "failed"}>
                <strong>
                  {allowed ? "Allowed" : "Denied"} for <Name text={principal} />
                </strong>
                {[REASONS[reason] ?? reason, ...notes].map((it) => (
                  <p key={it}>
                    <Prose text={it} />
                  </p>
                ))}
              </Notice>
              <AclTable acls={acls} empty={null} />
              {commands[0] && <CommandLine label="To allow it" text={commands.join("\n")} />}
            </>
          )}
        </Await>
      )}
    </>
  );
}

function Grant(): JSX.Element {
  const [form, bind] = useForm({
    user: "",
    operation: "read",
    type: "topic",
    name: "",
    pattern: "literal",
    permission: "allow",
    host: "",
  });
  const options = {
    ...resourceOption(form.type, form.name),
    prefixed: form.pattern === "prefixed" && form.type !== "cluster",
    host: form.host,
    deny: form.permission === "deny",
  };
  return (
    <Change
      title="Add an ACL"
      submit="Add ACL"
      done="Added the ACL"
      isDestructive={options.deny}
      words={words("acl grant", [form.user, form.operation], options)}
    >
      <Field label="User" hint="Such as alice or User:alice; * is every user.">
        <input required {...bind("user")} />
      </Field>
      <div class="row">
        <Field label="Permission">
          <select {...bind("permission")}>
            <Options of={["allow", "deny"]} />
          </select>
        </Field>
        <Field label="Operation">
          <select {...bind("operation")}>
            <Options of={[...OPERATIONS, "all"]} />
          </select>
        </Field>
      </div>
      <div class="row">
        <ResourceFields type={form.type} bind={bind} />
      </div>
      <div class="row">
        {form.type !== "cluster" && (
          <Field label="Match">
            <select {...bind("pattern")}>
              <Options
                of={[
                  ["literal", "This name, or * for all"],
                  ["prefixed", "Names with this prefix"],
                ]}
              />
            </select>
          </Field>
        )}
        <Field label="Client address">
          <input placeholder="any" {...bind("host")} />
        </Field>
      </div>
      {options.deny && (
        <Notice tone="warning">A deny ACL overrides every ACL that allows the operation, including for you.</Notice>
      )}
    </Change>
  );
}

function Revoke({ acl }: { acl: Acl }): JSX.Element {
  const [operation, type, isDeny] = [
    optionName(acl.operation),
    optionName(acl.resourceType),
    acl.permission === "DENY",
  ];
  const options = {
    ...resourceOption(type, acl.resource),
    prefixed: acl.patternType === "PREFIXED",
    host: acl.host === "*" ? [] : [acl.host],
    deny: isDeny,
  };
  return (
    <Change
      title="Remove the ACL"
      submit="Remove ACL"
      isDestructive
      done="Removed the ACL"
      words={words("acl revoke", [acl.principal, operation], options)}
    >
      <Notice tone="warning">
        <Name text={acl.principal} /> {isDeny ? "may gain" : "loses"} {operation} on {type} <Name text={acl.resource} />
        {isDeny ? ", if another ACL allows it." : ", unless another ACL allows it."}
      </Notice>
    </Change>
  );
}
