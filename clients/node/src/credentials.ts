import { TokenError } from "./errors.js";
import { toError, within } from "./limits.js";

const TOKEN_CACHE_MS = 60_000;

export type TokenProvider = () => string | Promise<string>;

/** The bearer token of a client: fixed, or from a callback. */
export class Credentials {
  readonly #provider: TokenProvider | undefined;
  readonly #timeoutMs: number;
  #token: string | undefined;
  #expiresAt = -Infinity;
  #fetching: Promise<void> | undefined;

  constructor(token: string | undefined, provider: TokenProvider | undefined, timeoutMs: number) {
    if (token !== undefined && provider) {
      throw new TypeError("token and tokenProvider exclude each other");
    }
    this.#token = token === undefined ? undefined : validate(token);
    this.#provider = provider;
    this.#timeoutMs = timeoutMs;
  }

  /** Returns the token. Asks the provider if the cached one is old, or is `rejected`. */
  async token(rejected?: string): Promise<string | undefined> {
    if (this.#provider && (this.#token === rejected || performance.now() >= this.#expiresAt)) {
      this.#fetching ??= this.#fetch(this.#provider).finally(() => (this.#fetching = undefined));
      await this.#fetching;
    }
    return this.#token;
  }

  async #fetch(provider: TokenProvider): Promise<void> {
    try {
      const token = Promise.resolve(provider());
      if (!(await within(this.#timeoutMs, token))) throw new Error("timed out");
      this.#token = validate((await token).trim());
      this.#expiresAt = performance.now() + TOKEN_CACHE_MS;
    } catch (cause) {
      throw new TokenError(`the token provider failed: ${toError(cause).message}`, { cause });
    }
  }
}

function validate(token: string): string {
  if (/^[\x21-\x7e]+$/.test(token)) return token;
  throw new TypeError("token must be printable ASCII without spaces");
}
