import { promisify } from "node:util";
import zlib from "node:zlib";

import { ProtocolError } from "./errors.js";

export type Compression = "gzip" | "zstd";

/** A smaller body fits in one packet anyway. */
const COMPRESSED_BODY_BYTES_MIN = 1024;
/** The fastest ordinary level of both codings. */
const LEVEL = 1;
/** Each chunk of output takes a turn of the event loop, so this is above zlib's 16 KiB. */
const CHUNK_BYTES = 64 * 1024;

const gzip = promisify(zlib.gzip);
const zstdCompress = promisify(zlib.zstdCompress);
const ZSTD_PARAMS = { [zlib.constants.ZSTD_c_compressionLevel]: LEVEL };

const CODINGS = {
  gzip: {
    compress: (body: Buffer) => gzip(body, { level: LEVEL, chunkSize: CHUNK_BYTES }),
    decompress: promisify(zlib.gunzip),
  },
  zstd: {
    compress: (body: Buffer) => zstdCompress(body, { params: ZSTD_PARAMS, chunkSize: CHUNK_BYTES }),
    decompress: promisify(zlib.zstdDecompress),
  },
};

/** A request's body as it is sent, and the headers that go with it. */
export interface Content {
  body: Buffer | undefined;
  headers: Record<string, string>;
}

/** Applies a client's `compression` option. The work runs on Node.js's thread pool. */
export class Compressor {
  readonly #coding: Compression | undefined;

  constructor(compression: Compression | undefined) {
    if (compression !== undefined && !Object.keys(CODINGS).includes(compression)) {
      throw new TypeError('compression must be "gzip", "zstd" or undefined');
    }
    this.#coding = compression;
  }

  async encodeRequest(body: Buffer | undefined): Promise<Content> {
    const coding = this.#coding;
    if (coding === undefined) return { body, headers: {} };
    const headers = { "accept-encoding": coding };
    if (body && body.length >= COMPRESSED_BODY_BYTES_MIN) {
      const compressed = await CODINGS[coding].compress(body);
      if (compressed.length < body.length) {
        return { body: compressed, headers: { ...headers, "content-encoding": coding } };
      }
    }
    return { body, headers };
  }

  /** Returns the plain body. Decompression fails as soon as it exceeds `bytesMax`. */
  async decodeResponse(
    body: Buffer,
    contentEncoding: string | undefined,
    bytesMax: number,
  ): Promise<Buffer> {
    const coding = contentEncoding?.toLowerCase();
    if (!coding || coding === "identity") return body;
    if (coding !== this.#coding) {
      throw new ProtocolError("the response has a Content-Encoding that was not requested");
    }
    try {
      const options = { maxOutputLength: bytesMax, chunkSize: CHUNK_BYTES };
      return await CODINGS[this.#coding].decompress(body, options);
    } catch (cause) {
      if ((cause as NodeJS.ErrnoException).code === "ERR_BUFFER_TOO_LARGE") {
        throw new ProtocolError(`the decompressed response exceeds ${bytesMax} bytes`);
      }
      throw new ProtocolError(`the ${coding} response is corrupt or truncated`, { cause });
    }
  }
}
