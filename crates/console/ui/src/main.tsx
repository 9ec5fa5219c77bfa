// The entry point: signs the user in, and shows the view that the URL names.

import { type ComponentChildren, type JSX, render } from "preact";
import { useEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { Await, Badge, type Children, ClusterName, Empty, Name, Page, Problem } from "./components/basics";
import { DialogHost } from "./components/dialogs";
import { call, events, toFailure } from "./lib/api";
import { Context, useLoad } from "./lib/hooks";
import { currentPage, href, parameter, useRouter } from "./lib/router";
import type { Cluster, Session, SignedOut } from "./lib/types";
import { Acls } from "./views/Acls";
import { Clients } from "./views/Clients";
import { GroupPage } from "./views/Group";
import { Groups } from "./views/Groups";
import { Mirrors } from "./views/Mirrors";
import { BrokerPage, Overview } from "./views/Overview";
import { Quotas } from "./views/Quotas";
import { Reassignments } from "./views/Reassignments";
import { Schemas } from "./views/Schemas";
import { SignIn } from "./views/SignIn";
import { SubjectPage } from "./views/Subject";
import { TopicPage } from "./views/Topic";
import { TopicList } from "./views/Topics";
import { Transactions } from "./views/Transactions";
import { Users } from "./views/Users";

/** Each page with its view and the navigation entry that it belongs to. */
const VIEWS = new Map<string, [view: () => JSX.Element, entry: string]>([
  ["", [Overview, ""]],
  ["broker", [BrokerPage, ""]],
  ["topics", [TopicList, "topics"]],
  ["topic", [TopicPage, "topics"]],
  ["schemas", [Schemas, "schemas"]],
  ["subject", [SubjectPage, "schemas"]],
  ["groups", [Groups, "groups"]],
  ["group", [GroupPage, "groups"]],
  ["transactions", [Transactions, "transactions"]],
  ["clients", [Clients, "clients"]],
  ["reassignments", [Reassignments, "reassignments"]],
  ["mirrors", [Mirrors, "mirrors"]],
  ["acls", [Acls, "acls"]],
  ["users", [Users, "users"]],
  ["quotas", [Quotas, "quotas"]],
]);

/** The page, its label, and its icon as an SVG path. */
const NAVIGATION: [string, string, string][] = [
  ["", "Overview", "M2 9h3l2-5 3 9 2-4h3"],
  ["topics", "Topics", "M2 4h12M2 8h8M2 12h10"],
  ["schemas", "Schemas", "M6 2H4v4.5L2.5 8 4 9.5V14h2m4-12h2v4.5L13.5 8 12 9.5V14h-2"],
  ["groups", "Groups", "M2 8h5m0 0 4-4h3M7 8h7M7 8l4 4h3"],
  ["transactions", "Transactions", "M5 2H2.5v12H5m6-12h2.5v12H11M5.5 8l2 2 3-4"],
  ["clients", "Clients", "M2 3h12v8H2zm3 11h6"],
  ["reassignments", "Reassignments", "M2 5h11l-3-3m4 9H3l3 3"],
  ["mirrors", "Mirrors", "M8 2v12M2 5l3.5 3L2 11zm12 0-3.5 3 3.5 3z"],
  ["acls", "ACLs", "M8 2 3 4v4c0 3 2 5 5 6 3-1 5-3 5-6V4z"],
  ["users", "Users", "M8 8a3 3 0 1 0 0-6 3 3 0 0 0 0 6m-5 6c0-5 10-5 10 0"],
  ["quotas", "Quotas", "M3 13a6 6 0 1 1 10 0M8 10l3-4"],
];

function App(): JSX.Element {
  const [generation, setGeneration] = useState(0);
  const reload = (): void => setGeneration((it) => it + 1);
  const loaded = useLoad(String(generation), (signal) => call<Session | SignedOut>("session", {}, signal));
  useEffect(() => {
    events.addEventListener("signed-out", reload);
    return () => events.removeEventListener("signed-out", reload);
  });
  if (loaded.data?.signedIn) return <Shell session={loaded.data} onSignedOut={reload} />;
  return (
    <main class="centered">
      <Brand />
      <ClusterName name={loaded.data?.clusterName} />
      <Await loaded={loaded}>{(it) => !it.signedIn && <SignIn mechanisms={it.mechanisms} onSignedIn={reload} />}</Await>
    </main>
  );
}

function Brand(): JSX.Element {
  return (
    <div class="brand">
      <img src="icon.svg" alt="" width={24} height={24} />
      Ottla
    </div>
  );
}

function Shell({ session, onSignedOut }: { session: Session; onSignedOut: () => void }): JSX.Element {
  useRouter();
  const cluster = useLoad("cluster", (signal) => call<Cluster>("cluster", {}, signal)).data;
  const [View, entry] = VIEWS.get(currentPage()) ?? [NotFound];
  const view = JSON.stringify([currentPage(), parameter("name"), parameter("id")]);
  const main = useRef<HTMLElement>(null);
  const firstView = useRef<string | null>(view);
  // As after loading a page, the keyboard and screen readers continue at the top of the new view.
  useEffect(() => {
    if (firstView.current === view) return;
    firstView.current = null;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [view]);
  return (
    <Context.Provider value={{ ...session, ottla: cluster?.ottla }}>
      <DialogHost>
        <div class="shell">
          <aside>
            <button type="button" class="skip" onClick={() => main.current?.focus()}>
              Skip to content
            </button>
            <Brand />
            <ClusterName name={session.clusterName} />
            <nav aria-label="Main">
              {NAVIGATION.filter(([page]) => page !== "clients" || cluster?.ottla !== false).map(
                ([page, label, icon]) => (
                  <a key={page} href={href(page)} aria-current={page === entry ? "page" : undefined}>
                    <svg viewBox="0 0 16 16" aria-hidden="true">
                      <path d={icon} />
                    </svg>
                    {label}
                  </a>
                ),
              )}
            </nav>
            <div class="session">
              {session.readOnly && <Badge tone="warning">read-only</Badge>}
              <small title={`Cluster ${cluster?.id ?? ""}, console ${session.version}`}>
                {session.user !== null && (
                  <>
                    <Name text={session.user} /> at{" "}
                  </>
                )}
                {session.brokers.split(",")[0]}
              </small>
              <button type="button" class="small" onClick={toggleTheme}>
                Light / dark
              </button>
              {session.canSignOut && (
                <button type="button" class="small" onClick={() => void call("sign-out").finally(onSignedOut)}>
                  Sign out
                </button>
              )}
            </div>
          </aside>
          <main ref={main} tabIndex={-1}>
            <Boundary key={view}>
              <View />
            </Boundary>
          </main>
        </div>
      </DialogHost>
    </Context.Provider>
  );
}

function Boundary({ children }: Children): ComponentChildren {
  const [error] = useErrorBoundary(reportError);
  return error ? (
    <Problem error={{ ...toFailure(error), hint: "This is a bug in the console. Reload the page." }} />
  ) : (
    children
  );
}

function NotFound(): JSX.Element {
  return (
    <Page title="Page not found">
      <Empty title="The console has no such page">
        <a href="./">Go to the overview</a>
      </Empty>
    </Page>
  );
}

/** Storage may be blocked; the theme then lasts until the page is loaded again. */
function storeTheme(theme?: string): string | null {
  try {
    if (theme) localStorage.setItem("ottla-theme", theme);
    return localStorage.getItem("ottla-theme");
  } catch {
    return theme ?? null;
  }
}

function toggleTheme(): void {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = storeTheme(isDark ? "light" : "dark") ?? "";
}

function focusSearch(event: KeyboardEvent): void {
  if (event.key !== "/" || (event.target as Element).closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  document.querySelector<HTMLElement>("input[type=search]")?.focus();
}

document.documentElement.style.colorScheme = storeTheme() ?? "";
addEventListener("keydown", focusSearch);
render(<App />, document.getElementById("app") ?? document.body);
