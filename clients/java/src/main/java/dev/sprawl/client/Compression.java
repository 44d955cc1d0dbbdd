package dev.sprawl.client;

/** The content coding of HTTP bodies. Later versions may add constants. */
public enum Compression {
  /** Sends and accepts only uncompressed bodies. */
  NONE,
  /**
   * Compresses request bodies of at least 1 KiB, and asks for compressed responses. Nodes of
   * version 0.3.0 reject a compressed request with status 415.
   */
  GZIP
}
