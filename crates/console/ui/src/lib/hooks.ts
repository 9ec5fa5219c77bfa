// Loading data, and the state of forms.

import { createContext, type TargetedEvent } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { events, toFailure } from "./api";
import type { Failure, Session } from "./types";

export interface ConsoleContext extends Session {
  /** Whether the cluster has Ottla's own data; undefined until that is known. */
  ottla: boolean | undefined;
}

export const Context = createContext<ConsoleContext | null>(null);

export function useConsole(): ConsoleContext {
  const context = useContext(Context);
  if (!context) throw new Error("no session");
  return context;
}

export interface Loaded<T> {
  /** The latest result. It stays when a later attempt fails. */
  data: T | undefined;
  error: Failure | undefined;
}

/** A view spends at most a quarter of its time loading, so that it refreshes less often on a large or slow cluster. */
const PAUSE_FACTOR = 3;
const PAUSE_MAX_MS = 30_000;
/** After a change, the brokers may take a moment to report it. */
const SETTLE_MS = 700;

/**
 * Loads data while the page is visible: every `seconds` if given, and after every change. It starts over when `key`
 * changes; a null key loads nothing.
 */
export function useLoad<T>(key: string | null, load: (signal: AbortSignal) => Promise<T>, seconds?: number): Loaded<T> {
  const [state, setState] = useState<Loaded<T> & { key: string }>();
  const latest = useRef(load);
  latest.current = load;
  useEffect(() => {
    if (key === null) return undefined;
    let [controller, timer] = [new AbortController(), 0];
    const refresh = async (repeatMs?: number): Promise<void> => {
      controller.abort();
      clearTimeout(timer);
      controller = new AbortController();
      const [{ signal }, start] = [controller, performance.now()];
      let pauseMs = seconds && seconds * 1000;
      try {
        const data = await latest.current(signal);
        if (!signal.aborted) setState({ key, data, error: undefined });
      } catch (thrown) {
        const error = toFailure(thrown);
        if (!signal.aborted) setState((old) => ({ key, data: old?.key === key ? old.data : undefined, error }));
        // Each denied request is a line in the audit log.
        if (error.exit === "Denied") pauseMs &&= 60_000;
        if (["Connection", "Failed", "Conflict"].includes(error.exit)) pauseMs ??= 3000;
      }
      pauseMs &&= Math.max(pauseMs, Math.min(PAUSE_FACTOR * (performance.now() - start), PAUSE_MAX_MS));
      const delay = repeatMs ?? pauseMs;
      if (delay && !signal.aborted) timer = window.setTimeout(() => document.hidden || refresh(), delay);
    };
    const onChange = (): void => void refresh(SETTLE_MS);
    const onVisible = (): void => void (document.hidden || refresh());
    void refresh();
    events.addEventListener("changed", onChange);
    document.addEventListener("visibilitychange", onVisible);
    return () => {
      controller.abort();
      clearTimeout(timer);
      events.removeEventListener("changed", onChange);
      document.removeEventListener("visibilitychange", onVisible);
    };
  }, [key, seconds]);
  return state?.key === key ? state : { data: undefined, error: undefined };
}

/** Returns the value from before `value` last changed. */
export function usePrevious<T>(value: T | undefined): T | undefined {
  const values = useRef<(T | undefined)[]>([]);
  if (values.current[1] !== value) values.current = [values.current[1], value];
  return values.current[0];
}

/** Returns `value` once it has not changed for a moment. */
export function useSettled(value: string): string {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), 300);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}

export interface Binding {
  value: string;
  onInput: (event: TargetedEvent<HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement>) => void;
}

/** The text fields of a form, and a function that returns the properties of a field's input. */
export function useForm<K extends string>(initial: Record<K, string>): [Record<K, string>, (name: K) => Binding] {
  const [values, setValues] = useState(initial);
  const bind = (name: K): Binding => ({
    value: values[name],
    onInput: ({ currentTarget: { value } }) => setValues((old) => ({ ...old, [name]: value })),
  });
  return [values, bind];
}
