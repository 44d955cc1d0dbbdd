// The bearer token of this tab. It is never put into a cookie or an address.

import { Store } from "../lib/store";

const STORAGE_KEY = "sprawl.token";

function stored(): string {
  try {
    return sessionStorage.getItem(STORAGE_KEY) ?? "";
  } catch {
    return "";
  }
}

/** The token, or an empty string. `wasRejected` means that the node has refused the last one. */
export const credential = new Store({ token: stored(), wasRejected: false });

export function setToken(token: string, wasRejected = false): void {
  try {
    if (token) sessionStorage.setItem(STORAGE_KEY, token);
    else sessionStorage.removeItem(STORAGE_KEY);
  } catch {
    // Without storage, the token lasts until the page is reloaded.
  }
  credential.set({ token, wasRejected });
}
