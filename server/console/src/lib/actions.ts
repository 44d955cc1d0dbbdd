// The actions that the node allows the signed-in principal, so that pages offer no others.

import { get, query } from "../api/client";
import { usePoll } from "./poll";
import { hasAccess } from "./session";

type Action = "publish" | "consume" | "manage";

/** Returns the actions on a topic or a group or, without either, on anything. */
export function useActions(
  scope: { topic?: string; group?: string } = {},
): Record<Action, boolean> {
  const isAdmin = hasAccess("admin");
  const read = async (url: string, signal: AbortSignal) =>
    isAdmin ? undefined : get<{ actions: Action[] }>(url, signal);
  const { data, error } = usePoll(`auth/actions${query(scope)}`, 30_000, read);
  // If the node cannot say, a control that it may refuse is better than none.
  const allows = (action: Action) => isAdmin || (data?.actions.includes(action) ?? Boolean(error));
  return { publish: allows("publish"), consume: allows("consume"), manage: allows("manage") };
}
