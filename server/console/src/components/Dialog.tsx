import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { Store } from "../lib/store";

const current = new Store<{ title: string; content: ComponentChildren } | null>(null);

export function openDialog(title: string, content: ComponentChildren): void {
  current.set({ title, content });
}

export function closeDialog(): void {
  current.set(null);
}

/** Shows the open dialog. The browser traps the focus in it, and restores it afterwards. */
export function DialogHost() {
  const dialog = current.use();
  const element = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    if (dialog) element.current?.showModal();
    else element.current?.close();
  }, [dialog]);
  // The event arrives late, when the next dialog may be open already.
  const onClose = () => {
    if (!element.current?.open) closeDialog();
  };
  return (
    <dialog ref={element} aria-label={dialog?.title} onClose={onClose}>
      {dialog && (
        <div key={dialog.title}>
          <h2>{dialog.title}</h2>
          {dialog.content}
        </div>
      )}
    </dialog>
  );
}
