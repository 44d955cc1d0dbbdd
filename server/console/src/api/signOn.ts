// The browser's part of single sign-on: the authorization code flow with PKCE.

import { send, toError } from "./client";
import { setToken } from "./credential";

const STORAGE_KEY = "sprawl.sign-on";

export interface Provider {
  name: string | null;
  issuer: string;
  /** Null while the node cannot use the provider. */
  authorization_url: string | null;
}

/** What this tab remembers while the user is at the provider. */
interface Attempt {
  state: string;
  /** The page to return to. */
  hash: string;
  grant: { issuer: string; code_verifier: string; redirect_uri: string; nonce: string };
}

function base64Url(bytes: Uint8Array): string {
  const text = btoa(String.fromCharCode(...bytes));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

const random = () => base64Url(crypto.getRandomValues(new Uint8Array(32)));

/** Sends the browser to the provider's login. */
export async function startSignOn({ issuer, authorization_url }: Provider): Promise<void> {
  if (!isSecureContext) throw new Error("Single sign-on needs an https:// address.");
  if (!authorization_url)
    throw new Error("The identity provider is not usable. The node's log has the cause.");
  const [state, nonce, code_verifier] = [random(), random(), random()];
  const redirect_uri = location.origin + location.pathname;
  const grant = { issuer, code_verifier, redirect_uri, nonce };
  const attempt: Attempt = { state, hash: location.hash, grant };
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(attempt));
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(code_verifier));
  const code_challenge = base64Url(new Uint8Array(digest));
  const params = { redirect_uri, state, nonce, code_challenge, code_challenge_method: "S256" };
  const url = new URL(authorization_url);
  for (const [name, value] of Object.entries(params)) url.searchParams.set(name, value);
  location.assign(url);
}

/** Redeems the provider's response, if the address has one. Returns the reason of a failure. */
export async function finishSignOn(): Promise<string> {
  const response = new URLSearchParams(location.search);
  if (!response.has("state")) return "";
  // The code must not stay in the history, or in a copied link.
  history.replaceState(null, "", location.pathname);
  try {
    const attempt = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "null") as Attempt | null;
    sessionStorage.removeItem(STORAGE_KEY);
    // Otherwise a link could sign the user in as someone else.
    if (attempt?.state !== response.get("state")) return "it was not started in this tab";
    const { hash, grant } = attempt;
    if (hash) location.replace(hash);
    // One provider's code must not be sent to another (RFC 9207).
    if ((response.get("iss") ?? grant.issuer) !== grant.issuer) return "another provider answered";
    const code = response.get("code");
    if (!code) return response.get("error_description") || response.get("error") || "no code";
    setToken((await send<{ token: string }>("POST", "auth/sso", { ...grant, code })).token);
    return "";
  } catch (thrown) {
    return toError(thrown).message;
  }
}
