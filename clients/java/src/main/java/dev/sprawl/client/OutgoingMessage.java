package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;

/** A message to publish. {@link Producer#send} copies it, so it can be changed and sent again. */
public final class OutgoingMessage {
  final String topic;
  final byte[] payload;
  String key;
  String id;
  String contentType;
  Duration ttl;
  Duration delay;
  Instant deliverAt;
  Integer priority;
  Map<String, String> headers = Map.of();

  private OutgoingMessage(String topic, byte[] payload) {
    this.topic = Objects.requireNonNull(topic, "topic");
    this.payload = payload;
  }

  /** Returns a message with a binary payload. */
  public static OutgoingMessage of(String topic, byte[] payload) {
    return new OutgoingMessage(topic, Objects.requireNonNull(payload, "payload"));
  }

  /** Returns a message with a UTF-8 payload. */
  public static OutgoingMessage of(String topic, String payload) {
    return of(topic, payload.getBytes(UTF_8));
  }

  /** Returns an empty, unencrypted message, which deletes a key of a compacted topic. */
  public static OutgoingMessage tombstone(String topic, String key) {
    return new OutgoingMessage(topic, null).key(Objects.requireNonNull(key, "key"));
  }

  /** Sets the key. Messages with the same topic and key are stored in order. */
  public OutgoingMessage key(String value) {
    key = value;
    return this;
  }

  /** Sets the id that deduplicates the message. By default the producer generates one. */
  public OutgoingMessage id(String value) {
    id = value;
    return this;
  }

  /** Sets the media type of the payload. */
  public OutgoingMessage contentType(String value) {
    contentType = value;
    return this;
  }

  /** Sets a header. */
  public OutgoingMessage header(String name, String value) {
    if (headers.isEmpty()) {
      headers = new LinkedHashMap<>();
    }
    headers.put(Objects.requireNonNull(name, "name"), Objects.requireNonNull(value, "value"));
    return this;
  }

  /** Sets several headers. */
  public OutgoingMessage headers(Map<String, String> values) {
    values.forEach(this::header);
    return this;
  }

  /** Sets the time after which the message is no longer delivered. */
  public OutgoingMessage ttl(Duration value) {
    ttl = Checks.positive("ttl", value);
    return this;
  }

  /** Sets the time before which the message is not delivered. */
  public OutgoingMessage delay(Duration value) {
    delay = Checks.duration("delay", value);
    deliverAt = null;
    return this;
  }

  /** Schedules the message for a time on this machine's clock, instead of after a delay. */
  public OutgoingMessage deliverAt(Instant value) {
    deliverAt = Objects.requireNonNull(value, "deliverAt");
    delay = null;
    return this;
  }

  /** Sets the priority, from 0 to 9. Higher ones are delivered first. Default: 4. */
  public OutgoingMessage priority(int value) {
    priority = Checks.range("priority", value, 0, 9);
    return this;
  }

  /** Returns the delay from now, or null. A binary batch has no field for a due time. */
  Duration remainingDelay() {
    if (deliverAt == null) {
      return delay;
    }
    Duration left = Duration.between(Instant.now(), deliverAt);
    // The encoding rounds down to milliseconds.
    return left.isNegative() ? null : Checks.duration("deliverAt", left.plusMillis(1));
  }
}
