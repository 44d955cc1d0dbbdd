package dev.sprawl.client;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.net.http.HttpHeaders;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.zip.Deflater;
import java.util.zip.GZIPInputStream;
import java.util.zip.GZIPOutputStream;
import java.util.zip.ZipException;

/** Compresses requests and decompresses responses. */
final class ContentCoding {
  /** Limits a response, both as it is received and after decompression. */
  static final int MAX_RESPONSE_BYTES = 256 << 20;
  private static final String GZIP = "gzip";
  private static final int MIN_COMPRESS_BYTES = 1024;
  /** The most by which DEFLATE can shrink data. */
  private static final long MAX_GZIP_RATIO = 1032;
  private static final int BUFFER_BYTES = 8 << 10;

  private final Compression compression;

  ContentCoding(Compression compression) {
    this.compression = compression;
  }

  /** Returns a request as it is sent. The body of {@code request} is left unchanged. */
  Transport.Request encode(Transport.Request request) {
    if (compression == Compression.NONE) {
      return request;
    }
    Transport.Request plain = request.withHeader("Accept-Encoding", GZIP);
    ByteBuffer body = request.body();
    if (body == null || body.limit() < MIN_COMPRESS_BYTES) {
      return plain;
    }
    ByteBuffer compressed = compress(body);
    if (compressed.limit() >= body.limit()) {
      return plain;
    }
    return plain.withBody(compressed).withHeader("Content-Encoding", GZIP);
  }

  /** Returns the content of a response. A malformed one throws {@link SprawlException}. */
  byte[] decode(HttpHeaders headers, byte[] body) {
    String coding = String.join(", ", headers.allValues("Content-Encoding"));
    if (coding.isEmpty() || coding.equalsIgnoreCase("identity")) {
      return body;
    }
    if (compression != Compression.GZIP || !coding.equalsIgnoreCase(GZIP)) {
      throw new SprawlException(
          "the response has Content-Encoding \"" + coding + "\", which was not requested", null);
    }
    try {
      return decompress(body, MAX_RESPONSE_BYTES);
    } catch (IOException e) {
      throw new SprawlException("cannot decompress the response: " + e, e);
    }
  }

  /** Returns the content of a gzip stream, and allocates no array beyond the limit. */
  static byte[] decompress(byte[] body, int limit) throws IOException {
    // A stream ends with the size of its last member, which is normally the only one.
    long declared = 0;
    if (body.length >= Integer.BYTES) {
      ByteBuffer in = ByteBuffer.wrap(body).order(ByteOrder.LITTLE_ENDIAN);
      declared = Integer.toUnsignedLong(in.getInt(body.length - Integer.BYTES));
    }
    boolean plausible = declared <= Math.min(limit, body.length * MAX_GZIP_RATIO);
    byte[] content = new byte[plausible ? (int) declared : 0];
    int size = inflate(body, content, limit);
    if (size < declared) {
      // GZIPInputStream has verified each member, but ignores what follows the last one.
      throw new ZipException("trailing bytes");
    }
    if (size > content.length) {
      // The stream has several members, and the first pass has measured them.
      content = new byte[size];
      inflate(body, content, limit);
    }
    return content;
  }

  /** Fills {@code content}, verifies and discards the rest, and returns the size of both. */
  private static int inflate(byte[] body, byte[] content, int limit) throws IOException {
    try (var in = new GZIPInputStream(new ByteArrayInputStream(body), BUFFER_BYTES)) {
      int size = in.readNBytes(content, 0, content.length);
      byte[] discarded = new byte[BUFFER_BYTES];
      for (int count = in.read(discarded); count >= 0; count = in.read(discarded)) {
        size += count;
        if (size > limit) {
          throw new ZipException("more than " + limit + " bytes");
        }
      }
      return size;
    }
  }

  private static ByteBuffer compress(ByteBuffer body) {
    var compressed = new ByteArrayOutputStream();
    // Closing the stream ends its Deflater, which frees the native memory.
    try (var out = new FastestGzipStream(compressed)) {
      out.write(body.array(), body.arrayOffset(), body.limit());
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return ByteBuffer.wrap(compressed.toByteArray());
  }

  /** Only a subclass can set the level of a {@link GZIPOutputStream}. */
  private static final class FastestGzipStream extends GZIPOutputStream {
    FastestGzipStream(OutputStream out) throws IOException {
      super(out, BUFFER_BYTES);
      def.setLevel(Deflater.BEST_SPEED);
    }
  }
}
