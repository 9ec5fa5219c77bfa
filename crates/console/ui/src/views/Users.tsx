// SCRAM users.

import type { JSX } from "preact";
import { Await, Badge, Empty, Field, Name, Notice, Options, Page, Search, searched } from "../components/basics";
import { Change, Open } from "../components/dialogs";
import { Table } from "../components/Table";
import { query } from "../lib/api";
import { words } from "../lib/command";
import { useConsole, useForm, useLoad } from "../lib/hooks";
import { href } from "../lib/router";

export function Users(): JSX.Element {
  const loaded = useLoad(
    "users",
    (signal) => query<{ user: string; mechanism: string }[]>(["user", "list"], signal),
    10,
  );
  return (
    <Page
      title="Users"
      actions={
        <Open class="primary" dialog={<AddUser />}>
          Add user
        </Open>
      }
    >
      <div class="toolbar">
        <Search label="Search users" />
      </div>
      <Await loaded={loaded} needs="Describe on the cluster">
        {(credentials) => {
          const users = new Map<string, string[]>();
          for (const { user, mechanism } of credentials) users.set(user, [...(users.get(user) ?? []), mechanism]);
          return (
            <Table
              label="Users"
              rows={searched([...users], ([user]) => user)}
              rowKey={([user]) => user}
              sortBy="User"
              empty={
                <Empty title="No SCRAM users">
                  Add one for a listener with SCRAM. Users of other mechanisms are not stored in the cluster.
                </Empty>
              }
              columns={[
                { title: "User", kind: "wide", sort: ([user]) => user, cell: ([user]) => <Name text={user} /> },
                {
                  title: "Mechanisms",
                  kind: "short",
                  cell: ([, mechanisms]) => mechanisms.map((it) => <Badge key={it}>{it}</Badge>),
                },
                {
                  title: "Actions",
                  kind: "actions",
                  cell: ([user]) => (
                    <>
                      <a class="button small" href={href("acls", { q: `User:${user}` })}>
                        ACLs
                      </a>
                      <Open class="small" dialog={<ChangePassword user={user} />}>
                        Change password
                      </Open>
                      <Open class="small" dialog={<DeleteUser user={user} />}>
                        Delete
                      </Open>
                    </>
                  ),
                },
              ]}
            />
          );
        }}
      </Await>
    </Page>
  );
}

function AddUser(): JSX.Element {
  const [{ user, password, mechanism }, bind] = useForm({ user: "", password: "", mechanism: "SCRAM-SHA-512" });
  return (
    <Change
      title="Add a SCRAM user"
      submit="Add user"
      done={`Added ${user.trim()}`}
      password={password}
      words={words("user add", [user.trim()], { mechanism })}
    >
      <Field label="User">
        <input required autocomplete="off" {...bind("user")} />
      </Field>
      <Field label="Password">
        <input required type="password" autocomplete="new-password" {...bind("password")} />
      </Field>
      <Field label="Mechanism">
        <select {...bind("mechanism")}>
          <Options of={["SCRAM-SHA-512", "SCRAM-SHA-256"]} />
        </select>
      </Field>
    </Change>
  );
}

function ChangePassword({ user }: { user: string }): JSX.Element {
  const [{ password }, bind] = useForm({ password: "" });
  return (
    <Change
      title={`Change the password of ${user}`}
      submit="Change password"
      isDestructive
      done="Changed the password"
      password={password}
      words={words("user password", [user])}
    >
      <Field label="New password">
        <input required type="password" autocomplete="new-password" {...bind("password")} />
      </Field>
      <Notice tone="warning">Clients with the old password fail when they next connect.</Notice>
    </Change>
  );
}

function DeleteUser({ user }: { user: string }): JSX.Element {
  const isSelf = useConsole().user === user;
  return (
    <Change
      title={`Delete ${user}`}
      submit="Delete user"
      isDestructive
      done={`Deleted ${user}`}
      words={words("user delete", [user], { yes: true })}
    >
      <Notice tone="failed">
        The user's credentials are deleted, and its clients fail when they next connect. Its ACLs stay.
        {isSelf && " You are signed in as this user, and will be locked out."}
      </Notice>
    </Change>
  );
}
