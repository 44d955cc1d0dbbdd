import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { toError } from "../api/client";
import { refreshAll } from "../lib/poll";
import { closeDialog } from "./Dialog";
import { Notice } from "./States";
import { toast } from "./Toast";

/** Returns the text of the form's field with this name. */
export type Read = (name: string) => string;

export function readerOf(form: HTMLFormElement): Read {
  const fields = new FormData(form);
  return (name) => {
    const value = fields.get(name);
    return typeof value === "string" ? value : "";
  };
}

interface Props {
  submit: string;
  /** Makes the change, and returns a sentence that reports it. `next` opens another dialog. */
  action: (read: Read) => Promise<string | { report: string; next: () => void }>;
  isDangerous?: boolean;
  /** A name that the user must type before the form can be submitted. */
  confirm?: string;
  children: ComponentChildren;
}

/** The form of a dialog. After a failure it stays open, and shows the node's explanation. */
export function Form({ submit, action, isDangerous, confirm, children }: Props) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const [typed, setTyped] = useState("");
  const isBlocked = isBusy || (confirm !== undefined && typed !== confirm);

  const run = async (form: HTMLFormElement) => {
    setBusy(true);
    setError("");
    try {
      const result = await action(readerOf(form));
      toast(typeof result === "string" ? result : result.report);
      if (typeof result !== "string") result.next();
      else if (form.isConnected) closeDialog();
    } catch (thrown) {
      if (form.isConnected) setError(toError(thrown).message);
      else toast(`${submit} failed: ${toError(thrown).message}`);
    }
    setBusy(false);
    refreshAll();
  };

  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (!isBlocked) void run(event.currentTarget);
      }}
    >
      {children}
      {confirm !== undefined && (
        <label class="field">
          <span>
            Type <code>{confirm}</code> to confirm
          </span>
          <input
            autocomplete="off"
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
          />
        </label>
      )}
      {error && <Notice tone="bad">{error}</Notice>}
      <div class="row end">
        <button type="button" onClick={closeDialog}>
          Cancel
        </button>
        <button type="submit" class={isDangerous ? "danger solid" : "primary"} disabled={isBlocked}>
          {isBusy ? "Working…" : submit}
        </button>
      </div>
    </form>
  );
}
