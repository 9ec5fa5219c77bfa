// The URL holds the view and its state. Names are query parameters, because a group id may be `..` or contain `/`.

import { useEffect, useState } from "preact/hooks";

export type Parameters = Record<string, string | number | null | undefined>;

export function href(page: string, parameters: Parameters = {}): string {
  const entries = Object.entries(parameters).filter(([, value]) => value != null && value !== "");
  const query = new URLSearchParams(entries.map(([name, value]) => [name, String(value)])).toString();
  return `./${page}${query && `?${query}`}`;
}

export function currentPage(): string {
  return location.pathname.split("/").at(-1) ?? "";
}

export function parameter(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/** The current URL with some parameters changed. */
export function withParameters(changes: Parameters): string {
  return href(currentPage(), { ...Object.fromEntries(new URLSearchParams(location.search)), ...changes });
}

export function navigate(url: string, mode: "push" | "replace" = "push"): void {
  history[mode === "push" ? "pushState" : "replaceState"](null, "", url);
  dispatchEvent(new Event("popstate"));
}

/** Renders the calling component again when the URL changes, and follows the page's links without loading it. */
export function useRouter(): void {
  const [, setUrl] = useState(location.href);
  useEffect(() => {
    const update = (): void => setUrl(location.href);
    const follow = (event: MouseEvent): void => {
      const target = (event.target as Element).closest("a")?.getAttribute("href");
      if (!target?.startsWith("./") || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
      event.preventDefault();
      navigate(target);
    };
    addEventListener("popstate", update);
    addEventListener("click", follow);
    return () => {
      removeEventListener("popstate", update);
      removeEventListener("click", follow);
    };
  }, []);
}
