package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/** Encodes publish requests in the binary batch format. */
final class BatchWriter {
  static final String MEDIA_TYPE = "application/vnd.sprawl.batch";
  static final int HEADER_BYTES = 6;

  private BatchWriter() {}

  /** Encodes one item. It always names its topic, so that it is valid in any batch. */
  static byte[] item(OutgoingMessage message, String id, Map<String, String> headers,
      byte[] payload) {
    byte[][] strings = {
      bytes(message.topic), bytes(id), bytes(message.key), bytes(message.contentType),
    };
    byte[][] pairs = new byte[headers.size() * 2][];
    int count = 0;
    for (Map.Entry<String, String> header : headers.entrySet()) {
      pairs[count++] = bytes(header.getKey());
      pairs[count++] = bytes(header.getValue());
    }
    Duration delay = message.remainingDelay();
    int size = 2 + size(strings) + (count == 0 ? 0 : 4 + size(pairs)) + 4 + payload.length
        + (delay == null ? 0 : 8) + (message.ttl == null ? 0 : 8)
        + (message.priority == null ? 0 : 1);
    ByteBuffer out = ByteBuffer.allocate(size).order(ByteOrder.LITTLE_ENDIAN).position(2);
    int flags = 0;
    for (int bit = 0; bit < strings.length; bit++) {
      if (strings[bit] != null) {
        flags |= 1 << bit;
        out.putInt(strings[bit].length).put(strings[bit]);
      }
    }
    if (count > 0) {
      flags |= 0x010;
      out.putInt(headers.size());
      for (byte[] field : pairs) {
        out.putInt(field.length).put(field);
      }
    }
    if (delay != null) {
      flags |= 0x020;
      out.putLong(delay.toMillis());
    }
    if (message.ttl != null) {
      flags |= 0x040;
      out.putLong(message.ttl.toMillis());
    }
    if (message.priority != null) {
      flags |= 0x080;
      out.put(message.priority.byteValue());
    }
    return out.putInt(payload.length).put(payload).putShort(0, (short) flags).array();
  }

  /** Joins encoded items into a request. Overwrites {@code spare}, unless null or too small. */
  static Transport.Request request(List<PendingMessage> batch, ByteBuffer spare) {
    int size = HEADER_BYTES;
    for (PendingMessage message : batch) {
      size += message.encoded.length;
    }
    boolean fits = spare != null && spare.capacity() >= size;
    ByteBuffer out = fits ? spare.clear() : ByteBuffer.allocate(size);
    out.order(ByteOrder.LITTLE_ENDIAN).put((byte) 1).put((byte) 1).putInt(batch.size());
    for (PendingMessage message : batch) {
      out.put(message.encoded);
    }
    return new Transport.Request("POST", "/publish/batch", MEDIA_TYPE, MEDIA_TYPE, out.flip());
  }

  static byte[] bytes(String text) {
    return text == null ? null : text.getBytes(UTF_8);
  }

  private static int size(byte[][] fields) {
    int size = 0;
    for (byte[] field : fields) {
      size += field == null ? 0 : 4 + field.length;
    }
    return size;
  }
}
