import { Store } from "../lib/store";
import { Prose } from "./Prose";

const VISIBLE_MS = 6000;

const current = new Store("");
let timer: number | undefined;

/** Reports the outcome of an action. */
export function toast(text: string): void {
  current.set(text);
  clearTimeout(timer);
  timer = window.setTimeout(() => current.set(""), VISIBLE_MS);
}

export function ToastHost() {
  const text = current.use();
  return (
    <div role="status">
      {text && (
        <div class="toast">
          <Prose text={text} />
        </div>
      )}
    </div>
  );
}
