import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { toError } from "../api/client";
import { describeConsequences } from "../api/consequences";
import { count } from "../lib/format";
import { refreshAll } from "../lib/poll";
import { closeDialog } from "./Dialog";
import { Prose } from "./Prose";
import { Notice } from "./States";
import { toast } from "./Toast";

/** A longer list may scroll, so it says how long it is. */
const UNCOUNTED_LOSSES_MAX = 4;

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
  /** The address of the node's report on the change. The form waits for it, and shows it. */
  consequences?: string;
  /** Describes the data that the change deletes. If there is any, the user must type `name`. */
  review?: { name: string; losses: (read: Read) => string[] | Promise<string[]> };
  children: ComponentChildren;
}

/** Returns the sentences of a report, or `undefined` while it loads. */
function useConsequences(url: string | undefined): string[] | undefined {
  const [found, setFound] = useState<string[]>();
  useEffect(() => {
    if (url === undefined) return;
    describeConsequences(url).then(setFound, (thrown: unknown) =>
      setFound([toError(thrown).message]),
    );
  }, [url]);
  return url === undefined ? [] : found;
}

export function Losses({ sentences }: { sentences: string[] }) {
  if (sentences.length === 0) return null;
  return (
    <Notice tone="bad">
      {sentences.length > UNCOUNTED_LOSSES_MAX && (
        <strong>{count(sentences.length)} consequences</strong>
      )}
      <ul class="losses" tabIndex={0} aria-label="Consequences">
        {sentences.map((text) => (
          <li key={text}>
            <Prose text={text} />
          </li>
        ))}
      </ul>
    </Notice>
  );
}

/** The form of a dialog. After a failure it stays open, and shows the node's explanation. */
export function Form({
  submit,
  action,
  isDangerous,
  confirm,
  consequences,
  review,
  children,
}: Props) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const [typed, setTyped] = useState("");
  const [losses, setLosses] = useState<string[]>([]);
  const edits = useRef(0);
  const buttons = useRef<HTMLDivElement>(null);
  const reported = useConsequences(consequences);
  const hasLosses = losses.length > 0;
  const expected = hasLosses ? review?.name : confirm;
  const isBlocked = isBusy || !reported || (expected !== undefined && typed !== expected);

  // In a low window, the answer to a submission would appear below the fold.
  useLayoutEffect(() => {
    if (error || hasLosses) buttons.current?.scrollIntoView({ block: "nearest" });
  }, [error, hasLosses]);

  // Consent covers only the reviewed values. The field that takes it has no name.
  const onInput = ({ target }: Event) => {
    if (!review || !(target as HTMLInputElement).name) return;
    edits.current += 1;
    setLosses([]);
    setTyped("");
  };

  const passesReview = async (form: HTMLFormElement) => {
    if (!review || hasLosses) return true;
    const editsBefore = edits.current;
    const found = await review.losses(readerOf(form));
    // The user may have cancelled or edited the form in the meantime.
    if (!form.isConnected || edits.current !== editsBefore) return false;
    setLosses(found);
    return found.length === 0;
  };

  const run = async (form: HTMLFormElement) => {
    setBusy(true);
    setError("");
    try {
      if (await passesReview(form)) {
        const result = await action(readerOf(form));
        toast(typeof result === "string" ? result : result.report);
        if (typeof result !== "string") result.next();
        else if (form.isConnected) closeDialog();
      }
    } catch (thrown) {
      if (form.isConnected) setError(toError(thrown).message);
      else toast(`${submit} failed: ${toError(thrown).message}`);
    }
    setBusy(false);
    refreshAll();
  };

  return (
    <form
      onInput={onInput}
      onSubmit={(event) => {
        event.preventDefault();
        if (!isBlocked) void run(event.currentTarget);
      }}
    >
      {children}
      {!reported && <p class="muted">Checking what depends on it…</p>}
      <Losses sentences={[...(reported ?? []), ...losses]} />
      {expected !== undefined && (
        <label class="field">
          <span>
            Type <code>{expected}</code> to confirm
          </span>
          <input
            autocomplete="off"
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
          />
        </label>
      )}
      {error && (
        <Notice tone="bad">
          <Prose text={error} />
        </Notice>
      )}
      <div class="row end" ref={buttons}>
        <button type="button" onClick={closeDialog}>
          Cancel
        </button>
        <button
          type="submit"
          class={isDangerous || hasLosses ? "danger solid" : "primary"}
          disabled={isBlocked}
        >
          {isBusy ? "Working…" : submit}
        </button>
      </div>
    </form>
  );
}
