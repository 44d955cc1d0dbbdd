import {
  createCipheriv,
  createDecipheriv,
  createSecretKey,
  randomBytes,
  type KeyObject,
} from "node:crypto";
import { readFileSync } from "node:fs";

import { DecryptionError } from "./errors.js";

const CIPHER = "aes-256-gcm";
const MAGIC = Buffer.from([0x89, 0x53, 0x50, 0x45]);
const VERSION = 1;
/** The magic, the version and the length of the key id. */
const PREFIX_BYTES = 6;
const KEY_BYTES = 32;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const KEY_ID = /^[A-Za-z0-9._-]{1,64}$/;
const KEY_BASE64 = /^[A-Za-z0-9+/]{43}=$/;

/** Keys for end-to-end encryption. The first key encrypts, and all keys decrypt. */
export class Keyring {
  readonly #keys = new Map<string, KeyObject>();
  readonly #primary: KeyObject;
  readonly #header: Buffer;

  /** Takes pairs of a key id and 32 random bytes. */
  constructor(keys: Iterable<readonly [string, Uint8Array]>) {
    for (const [id, key] of keys) {
      const place = `key ${this.#keys.size + 1} of the keyring`;
      if (!KEY_ID.test(id)) throw new TypeError(`${place}: an id is 1 to 64 of A-Z a-z 0-9 . _ -`);
      if (!(key instanceof Uint8Array) || key.length !== KEY_BYTES) {
        throw new TypeError(`${place}: a key must be ${KEY_BYTES} bytes`);
      }
      if (this.#keys.has(id)) throw new TypeError(`${place}: duplicate id`);
      this.#keys.set(id, createSecretKey(key));
    }
    const [first] = this.#keys;
    if (!first) throw new TypeError("the keyring has no keys");
    const [id, key] = first;
    this.#primary = key;
    this.#header = Buffer.concat([MAGIC, Buffer.from([VERSION, id.length]), Buffer.from(id)]);
  }

  /** Parses lines of the form `ID=BASE64`. Blank lines and `#` comments are ignored. */
  static parse(text: string): Keyring {
    const keys: [string, Buffer][] = [];
    for (const [index, raw] of text.split("\n").entries()) {
      const line = raw.trim(); // Also removes a byte order mark.
      if (line === "" || line.startsWith("#")) continue;
      const split = line.indexOf("=");
      const encoded = line.slice(split + 1).trim();
      if (split < 0 || !KEY_BASE64.test(encoded)) {
        throw new TypeError(`keyring line ${index + 1}: expected ID=BASE64 with a 32-byte key`);
      }
      keys.push([line.slice(0, split).trim(), Buffer.from(encoded, "base64")]);
    }
    return new Keyring(keys);
  }

  static fromFile(path: string): Keyring {
    return Keyring.parse(readFileSync(path, "utf8"));
  }

  /** Returns the envelope of a payload, bound to the message's key. */
  encrypt(payload: Uint8Array, messageKey?: string | Uint8Array | null): Buffer {
    const nonce = randomBytes(NONCE_BYTES);
    const cipher = createCipheriv(CIPHER, this.#primary, nonce);
    cipher.setAAD(associatedData(this.#header, messageKey));
    const parts = [this.#header, nonce, cipher.update(payload), cipher.final()];
    return Buffer.concat([...parts, cipher.getAuthTag()]);
  }

  /** Returns the payload in an envelope, or throws a `DecryptionError`. */
  decrypt(envelope: Buffer | null, messageKey?: string | Uint8Array | null): Buffer {
    if (!envelope?.subarray(0, MAGIC.length).equals(MAGIC)) {
      throw new DecryptionError("plaintext", "the payload is not encrypted");
    }
    const [version = VERSION, idLength = 0] = envelope.subarray(MAGIC.length, PREFIX_BYTES);
    if (version !== VERSION) {
      throw new DecryptionError("unknown-version", `envelope version ${version} is unknown`);
    }
    const nonceAt = PREFIX_BYTES + idLength;
    const [textAt, tagAt] = [nonceAt + NONCE_BYTES, envelope.length - TAG_BYTES];
    const id = envelope.toString("latin1", PREFIX_BYTES, nonceAt);
    if (tagAt < textAt || !KEY_ID.test(id)) {
      throw new DecryptionError("tampered", "the envelope is truncated or malformed");
    }
    const key = this.#keys.get(id);
    if (!key) throw new DecryptionError("unknown-key", `key "${id}" is not in the keyring`);
    const decipher = createDecipheriv(CIPHER, key, envelope.subarray(nonceAt, textAt));
    decipher.setAAD(associatedData(envelope.subarray(0, nonceAt), messageKey));
    decipher.setAuthTag(envelope.subarray(tagAt));
    try {
      return Buffer.concat([decipher.update(envelope.subarray(textAt, tagAt)), decipher.final()]);
    } catch {
      throw new DecryptionError("tampered", `the message was altered, or key "${id}" is wrong`);
    }
  }
}

function associatedData(header: Buffer, messageKey?: string | Uint8Array | null): Buffer {
  return messageKey == null ? header : Buffer.concat([header, Buffer.from(messageKey)]);
}

/** Rejects an option such as an empty path, which would otherwise turn encryption off. */
export function checkKeyring(keyring: unknown): void {
  if (keyring === undefined || keyring === null || keyring instanceof Keyring) return;
  throw new TypeError("keyring must be a Keyring");
}
