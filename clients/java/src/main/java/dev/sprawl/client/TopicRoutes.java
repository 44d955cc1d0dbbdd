package dev.sprawl.client;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
import tools.jackson.databind.JsonNode;

/** Finds the leader of a message's partition. It is immutable. */
final class TopicRoutes {
  private static final int MURMUR_SEED = 0x9747b28c;
  private static final int MURMUR_MULTIPLIER = 0x5bd1e995;

  private final List<String> leaders;
  private final boolean oneLeader;
  /** The partition of each range, by its first slot. Empty for modulo routing. */
  private final NavigableMap<Long, Integer> ranges = new TreeMap<>(Long::compareUnsigned);

  /** Decodes the routes of a topic. Malformed ones throw {@link IllegalArgumentException}. */
  TopicRoutes(JsonNode document) {
    leaders = Json.list(document.path("leaders"), leader -> leader.asString(""));
    require(!leaders.isEmpty());
    oneLeader = leaders.stream().allMatch(leaders.getFirst()::equals);
    String routing = document.path("routing").asString("");
    if (routing.equals("modulo")) {
      return;
    }
    for (JsonNode range : document.path("ranges")) {
      int partition = range.path("partition").asInt(-1);
      require(partition >= 0 && partition < leaders.size());
      ranges.put(Long.parseUnsignedLong(range.path("start").asString(""), 16), partition);
    }
    require(routing.equals("range") && ranges.containsKey(0L));
  }

  /** Returns the node that leads the partition of a message. */
  String leader(PendingMessage message) {
    if (oneLeader) {
      return leaders.getFirst();
    }
    if (message.orderKey == null) {
      return leaders.get(partitionOfSlot(slot(BatchWriter.bytes(message.id))));
    }
    byte[] key = BatchWriter.bytes(message.orderKey.key());
    if (ranges.isEmpty()) {
      return leaders.get((murmur2(key) & 0x7fffffff) % leaders.size());
    }
    return leaders.get(partitionOfSlot(slot(key)));
  }

  /** Returns the first 64 bits of the SHA-256 of a key or an id, as an unsigned number. */
  static long slot(byte[] data) {
    try {
      return ByteBuffer.wrap(MessageDigest.getInstance("SHA-256").digest(data)).getLong();
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException("every JDK has SHA-256", e);
    }
  }

  /** Returns the 32-bit MurmurHash2, with Kafka's seed. */
  static int murmur2(byte[] data) {
    ByteBuffer in = ByteBuffer.wrap(data).order(ByteOrder.LITTLE_ENDIAN);
    int hash = MURMUR_SEED ^ data.length;
    while (in.remaining() >= Integer.BYTES) {
      int word = in.getInt() * MURMUR_MULTIPLIER;
      word = (word ^ (word >>> 24)) * MURMUR_MULTIPLIER;
      hash = (hash * MURMUR_MULTIPLIER) ^ word;
    }
    if (in.hasRemaining()) {
      for (int shift = 0; in.hasRemaining(); shift += Byte.SIZE) {
        hash ^= Byte.toUnsignedInt(in.get()) << shift;
      }
      hash *= MURMUR_MULTIPLIER;
    }
    hash = (hash ^ (hash >>> 13)) * MURMUR_MULTIPLIER;
    return hash ^ (hash >>> 15);
  }

  private int partitionOfSlot(long slot) {
    if (ranges.isEmpty()) {
      return (int) Long.remainderUnsigned(slot, leaders.size());
    }
    return ranges.floorEntry(slot).getValue();
  }

  private static void require(boolean condition) {
    if (!condition) {
      throw new IllegalArgumentException("the routes are malformed");
    }
  }
}
