// Small building blocks of the views.

import type { ComponentChildren, JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Finding } from "../lib/diagnosis";
import { capitalize, visible } from "../lib/format";
import { type Loaded, useConsole } from "../lib/hooks";
import { href, navigate, type Parameters, parameter, withParameters } from "../lib/router";
import type { Failure } from "../lib/types";

export interface Children {
  children?: ComponentChildren;
}

/** Text that a client chose. It cannot reorder or hide what surrounds it. */
export function Name({ text }: { text: string }): JSX.Element {
  return <bdi class="name">{visible(text.length > 600 ? `${text.slice(0, 600)}…` : text)}</bdi>;
}

export function TopicLink({ name }: { name: string }): JSX.Element {
  return (
    <a href={href("topic", { name })}>
      <Name text={name} />
    </a>
  );
}

export function GroupLink({ id }: { id: string }): JSX.Element {
  return (
    <a href={href("group", { id })}>
      <Name text={id || '""'} />
    </a>
  );
}

/** A message in which text in backticks is code. */
export function Prose({ text }: { text: string }): JSX.Element {
  return (
    <>
      {visible(text)
        .split("`")
        .map((part, at) => (at % 2 === 1 ? <code key={at}>{part}</code> : part))}
    </>
  );
}

interface PageProps extends Children {
  title: string;
  parent?: [label: string, page: string];
  badges?: ComponentChildren;
  actions?: ComponentChildren;
}

export function Page({ title, parent, badges, actions, children }: PageProps): JSX.Element {
  const { clusterName } = useConsole();
  useEffect(() => {
    document.title = visible([title, clusterName, "Ottla"].filter(Boolean).join(" · "));
  }, [title, clusterName]);
  return (
    <>
      <header class="page-header">
        <div class="page-title">
          {parent && (
            <a class="parent" href={href(parent[1])}>
              {parent[0]}
            </a>
          )}
          <h1>
            <Name text={title} />
          </h1>
          {badges}
        </div>
        <div class="actions">{actions}</div>
      </header>
      {children}
    </>
  );
}

export function Section({
  title,
  actions,
  children,
}: Children & { title: string; actions?: ComponentChildren }): JSX.Element {
  return (
    <section>
      <div class="section-header">
        <h2>{title}</h2>
        <div class="actions">{actions}</div>
      </div>
      {children}
    </section>
  );
}

/** The selected tab; the first is the default. */
export function selectedTab(tabs: [id: string, label: string][]): string {
  return (tabs.find(([id]) => id === parameter("tab")) ?? tabs[0])?.[0] ?? "";
}

export function Tabs({ page, keep, tabs }: { page: string; keep: Parameters; tabs: [string, string][] }): JSX.Element {
  return (
    <nav class="tabs" aria-label="Sections">
      {tabs.map(([id, label], at) => (
        <a
          key={id}
          href={href(page, { ...keep, tab: at > 0 ? id : null })}
          aria-current={id === selectedTab(tabs) ? "page" : undefined}
        >
          {label}
        </a>
      ))}
    </nav>
  );
}

export type Tone = "good" | "warning" | "failed" | "note";

export function Badge({ tone = "note", children }: Children & { tone?: Tone }): JSX.Element {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Stats({ items }: { items: [label: string, value: ComponentChildren][] }): JSX.Element {
  return (
    <dl class="stats">
      {items.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Meter({ value, label, tone = "good" }: { value: number; label: string; tone?: Tone }): JSX.Element {
  return <progress class={tone} max={1} value={Number.isFinite(value) ? value : 0} aria-label={label} />;
}

export function Empty({ title, children }: Children & { title: string }): JSX.Element {
  return (
    <div class="empty">
      <strong>{title}</strong>
      <div>{children}</div>
    </div>
  );
}

export function Notice({ tone = "note", children }: Children & { tone?: Tone }): JSX.Element {
  return <div class={`notice ${tone}`}>{children}</div>;
}

export function Problem({ error, isStale }: { error: Failure; isStale?: boolean }): JSX.Element {
  const isDenied = error.exit === "Denied";
  return (
    <div class={`notice ${isStale || isDenied ? "warning" : "failed"}`} role="alert">
      <strong>
        <Prose text={capitalize(error.message)} />
      </strong>
      {error.hint && (
        <p>
          <Prose text={error.hint} />
        </p>
      )}
      {error.message.includes("AUTHORIZATION_FAILED") && (
        <a href={href("acls", { tab: "explain" })}>Why is this denied?</a>
      )}
      {isStale && <p>What you see below is from before this error. The console keeps trying.</p>}
    </div>
  );
}

/** The first of a partial result's failures. */
export function Incomplete({ errors }: { errors: Failure[] | undefined }): JSX.Element | null {
  return errors?.[0] ? (
    <Notice tone="warning">
      Some data is missing: <Prose text={errors[0].message} />
    </Notice>
  ) : null;
}

interface AwaitProps<T> {
  loaded: Loaded<T>;
  /** The permission that the data requires. */
  needs?: string;
  children: (data: T) => ComponentChildren;
}

/** Shows the data, an error, or both if the data is stale. */
export function Await<T>({ loaded, needs, children }: AwaitProps<T>): JSX.Element {
  if (needs && loaded.error?.message.includes("AUTHORIZATION_FAILED"))
    return <Notice>To see this, you need {needs}.</Notice>;
  // Data is not shown as stale if it no longer exists or the user may no longer see it.
  const data = ["NotFound", "Denied"].includes(loaded.error?.exit ?? "") ? undefined : loaded.data;
  return (
    <>
      {loaded.error && <Problem error={loaded.error} isStale={data !== undefined} />}
      {data !== undefined && children(data)}
      {data === undefined && !loaded.error && (
        <div class="loading" role="status">
          Loading…
        </div>
      )}
    </>
  );
}

export function Findings({ findings }: { findings: Finding[] }): JSX.Element {
  return (
    <>
      {findings.map((finding) => (
        <Notice key={finding.title + finding.detail} tone={finding.severity}>
          <strong>
            <Name text={capitalize(finding.title)} />
          </strong>
          <FindingText finding={finding} />
          {finding.symptoms && (
            <ul class="symptoms">
              {finding.symptoms.map((symptom) => (
                <li key={symptom.title}>
                  <Name text={capitalize(symptom.title)} />
                  <FindingText finding={symptom} />
                </li>
              ))}
            </ul>
          )}
        </Notice>
      ))}
    </>
  );
}

function FindingText({ finding: { detail, links, advice, link } }: { finding: Finding }): JSX.Element {
  return (
    <>
      {(detail || links) && (
        <p class="muted">
          {links?.map(([label, url], at) => (
            <span key={label}>
              {at > 0 && ", "}
              <a href={url}>{label}</a>
            </span>
          ))}
          <Name text={detail ?? ""} />
        </p>
      )}
      {advice && (
        <p>
          <Prose text={advice} /> {link && <a href={link[1]}>{link[0]}</a>}
        </p>
      )}
    </>
  );
}

export function ClusterName({ name }: { name: string | null | undefined }): JSX.Element | null {
  return name ? (
    <div class="cluster-name" title="The cluster's name">
      <Name text={name} />
    </div>
  ) : null;
}

export function Field({ label, hint, children }: Children & { label: string; hint?: string | undefined }): JSX.Element {
  return (
    // biome-ignore lint/a11y/noLabelWithoutControl: the control is a child
    <label class="field">
      <span>{label}</span>
      {children}
      {hint && <small>{hint}</small>}
    </label>
  );
}

export function Options({ of }: { of: (string | [value: string, label: string])[] }): JSX.Element {
  const pairs = of.map((it) => (typeof it === "string" ? [it, it] : it));
  return (
    <>
      {pairs.map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </>
  );
}

/** A checkbox whose state is the URL parameter `name`. */
export function Toggle({ name, label }: { name: string; label: string }): JSX.Element {
  const toggle = (): void => navigate(withParameters({ [name]: parameter(name) ? null : 1 }), "replace");
  return (
    <label class="toggle">
      <input type="checkbox" checked={parameter(name) !== ""} onChange={toggle} />
      {label}
    </label>
  );
}

/** A search field whose text is the URL parameter `q`. */
export function Search({ label }: { label: string }): JSX.Element {
  return (
    <input
      type="search"
      class="search"
      aria-label={label}
      placeholder={label}
      value={parameter("q")}
      onInput={(event) => navigate(withParameters({ q: event.currentTarget.value }), "replace")}
    />
  );
}

/** The rows whose text contains every word of the search. */
export function searched<T>(rows: T[], text: (row: T) => string): T[] {
  const terms = parameter("q").toLowerCase().split(/\s+/).filter(Boolean);
  return rows.filter((row) => terms.every((term) => text(row).toLowerCase().includes(term)));
}

export function Copy({ text, label }: { text: string; label: string }): JSX.Element | null {
  const [copied, setCopied] = useState<[text: string, outcome: string]>();
  // Browsers offer the clipboard only on localhost and with HTTPS.
  if (!navigator.clipboard) return null;
  const copy = (): void =>
    void navigator.clipboard
      .writeText(text)
      .then(
        () => "Copied",
        () => "Failed",
      )
      .then((it) => setCopied([text, it]));
  return (
    <button type="button" class="small" aria-label={label} onClick={copy}>
      {copied?.[0] === text ? copied[1] : "Copy"}
    </button>
  );
}
