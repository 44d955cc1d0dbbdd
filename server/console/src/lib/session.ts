// The signed-in principal, and what it may see. The node enforces all permissions itself.

import { send } from "../api/client";
import { credential, setToken } from "../api/credential";
import type { ClusterAccess, Identity } from "../api/security";
import { Store } from "./store";

const LEVELS: ClusterAccess[] = ["none", "monitor", "admin"];

export const identity = new Store<Identity | undefined>(undefined);

export function hasAccess(needed: ClusterAccess, who = identity.get()): boolean {
  return LEVELS.indexOf(who?.cluster ?? "none") >= LEVELS.indexOf(needed);
}

export async function signOut(): Promise<void> {
  // Only a login has a session to end. An API token or a JSON Web Token is just forgotten.
  const kind = identity.get()?.kind;
  const isSignOn = kind === "oidc" && credential.get().token.split(".").length !== 3;
  if (kind === "user" || kind === "ldap" || isSignOn)
    await send("POST", "auth/logout").catch(() => {});
  setToken("");
}
