import { Store } from "../lib/store";

/** Counts this page's changes to a topic's messages, so that the message browser reloads. */
export const changes = new Store(0);

export function reloadMessages(): void {
  changes.set(changes.get() + 1);
}
