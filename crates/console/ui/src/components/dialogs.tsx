// Dialogs, and the one through which every change goes.

import { type ComponentChildren, createContext, type JSX } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { ApiError, call, events, toFailure } from "../lib/api";
import { commandLine } from "../lib/command";
import { capitalize } from "../lib/format";
import { useConsole } from "../lib/hooks";
import { href, navigate } from "../lib/router";
import type { CommandOutput, Failure } from "../lib/types";
import { type Children, ClusterName, Copy, Name, Problem, Prose } from "./basics";

/** Opens a dialog, or closes it. The dialog lives outside the view, so a refresh of the view cannot remove it. */
const ShowDialog = createContext<(dialog: ComponentChildren) => void>(() => {});
const ShowToast = createContext<(lines: string[]) => void>(() => {});

const TOAST_MS = 6000;

export function DialogHost({ children }: Children): JSX.Element {
  const [dialog, setDialog] = useState<ComponentChildren>(null);
  const [toast, setToast] = useState<string[]>([]);
  useEffect(() => {
    const timer = setTimeout(() => toast.length > 0 && setToast([]), TOAST_MS * toast.length);
    return () => clearTimeout(timer);
  }, [toast]);
  return (
    <ShowDialog.Provider value={setDialog}>
      <ShowToast.Provider value={setToast}>
        {children}
        {dialog}
        <div class="toast" role="status">
          {toast.map((line) => (
            <p key={line}>
              <Prose text={line} />
            </p>
          ))}
        </div>
      </ShowToast.Provider>
    </ShowDialog.Provider>
  );
}

interface OpenProps extends Children {
  dialog: ComponentChildren;
  class?: string;
  label?: string;
  /** Whether the dialog is also offered in a read-only console. */
  readsOnly?: boolean;
}

/** A button that opens a dialog. */
export function Open({ dialog, label, readsOnly, children, ...rest }: OpenProps): JSX.Element | null {
  const show = useContext(ShowDialog);
  if (useConsole().readOnly && !readsOnly) return null;
  return (
    <button type="button" class={rest.class} aria-label={label} onClick={() => show(dialog)}>
      {children}
    </button>
  );
}

interface DialogProps extends Children {
  title: string;
  submit: string;
  isDestructive?: boolean;
  isReady?: boolean;
  /** Returns the lines of the toast; the dialog then closes. */
  onSubmit: (signal: AbortSignal) => Promise<string[]>;
}

export function Dialog({ title, submit, isDestructive, isReady = true, onSubmit, children }: DialogProps): JSX.Element {
  const [show, showToast, element] = [useContext(ShowDialog), useContext(ShowToast), useRef<HTMLDialogElement>(null)];
  const [state, setState] = useState<{ isBusy?: boolean; error?: Failure }>({});
  const [closed] = useState(() => new AbortController());
  const { clusterName } = useConsole();
  useEffect(() => {
    element.current?.showModal();
    return () => closed.abort();
  }, [element, closed]);
  const handleSubmit = async (event: Event): Promise<void> => {
    event.preventDefault();
    if (state.isBusy || !isReady) return;
    setState({ isBusy: true });
    try {
      showToast(await onSubmit(closed.signal));
      element.current?.close();
    } catch (thrown) {
      const error = toFailure(thrown);
      // A change continues if its dialog is closed, and its failure must still be seen.
      if (closed.signal.aborted) showToast([`${title} failed: ${error.message}`]);
      else setState({ error });
    }
  };
  return (
    <dialog ref={element} aria-labelledby="dialog-title" onClose={() => show(null)}>
      <form onSubmit={handleSubmit} onInput={() => state.error && setState({})}>
        <ClusterName name={clusterName} />
        <h2 id="dialog-title">
          <Name text={title} />
        </h2>
        {children}
        {state.error && <Problem error={state.error} />}
        <div class="actions">
          <button type="button" onClick={() => element.current?.close()}>
            {state.isBusy ? "Close" : "Cancel"}
          </button>
          <button
            type="submit"
            class={isDestructive ? "danger" : "primary"}
            disabled={!isReady}
            aria-busy={state.isBusy}
          >
            {state.isBusy ? "Working…" : submit}
          </button>
        </div>
      </form>
    </dialog>
  );
}

export function CommandLine({ text, label = "Equivalent command" }: { text: string; label?: string }): JSX.Element {
  return (
    <div class="command">
      <div>
        <small>{label}</small>
        <Copy text={text} label="Copy the command" />
      </div>
      <code>{text.length > 2000 ? `${text.slice(0, 2000)}…` : text}</code>
    </div>
  );
}

interface ChangeProps extends Omit<DialogProps, "onSubmit"> {
  words: string[];
  /** The toast, if the command has no message of its own. */
  done?: string;
  password?: string;
  /** Whether the command runs in the background, with its progress on the Reassignments page. */
  isJob?: boolean;
  /** The URL to go to afterwards. */
  next?: string;
}

/** A dialog that shows an `ottla` command and runs it. */
export function Change({ words, done, password, isJob, next, children, ...dialog }: ChangeProps): JSX.Element {
  const line = commandLine(useConsole().brokers, words);
  const apply = async (closed: AbortSignal): Promise<string[]> => {
    if (isJob) {
      await call("job-start", { words });
      events.dispatchEvent(new Event("changed"));
      navigate(href("reassignments"));
      return [];
    }
    const output = await call<CommandOutput<unknown>>("command", { words, password });
    if (next && output.errors.length === 0 && !closed.aborted) navigate(next);
    events.dispatchEvent(new Event("changed"));
    const [first, ...others] = output.errors;
    if (first)
      throw new ApiError({
        ...first,
        message: `partly failed: ${first.message}${others.length > 0 ? `, and ${others.length} more` : ""}`,
      });
    return [...(done ? [done] : output.messages.slice(0, 3)), ...output.warnings.map(capitalize)];
  };
  return (
    <Dialog {...dialog} onSubmit={apply}>
      {children}
      <CommandLine text={password === undefined ? line : `${line} < PASSWORD_FILE`} />
    </Dialog>
  );
}
