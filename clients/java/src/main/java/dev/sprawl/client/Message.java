package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * A received message. Its consumer extends its lease until it is settled.
 *
 * <p>Only the first settlement has an effect. Its future is true if the node accepted it, and false
 * if the lease was lost, in which case the message may be delivered again.
 */
public final class Message {
  static final Duration MAX_NACK_DELAY = Duration.ofDays(7);

  /** A header as stored. Names may repeat, and a value may be null. */
  public record Header(String name, byte[] value) {}

  final String memberId;
  final long receivedAt = System.nanoTime();
  // Guarded by the inbox.
  long renewedAt = receivedAt;
  CompletableFuture<Boolean> settled;

  private final BatchReader.Delivery delivery;
  private final Inbox inbox;
  private final byte[] payload;
  private final DecryptionException decryptionError;

  Message(BatchReader.Delivery delivery, String memberId, Inbox inbox, Keyring keyring,
      boolean allowPlaintext) {
    this.delivery = delivery;
    this.memberId = memberId;
    this.inbox = inbox;
    byte[] plaintext = delivery.payload();
    DecryptionException error = null;
    if (keyring != null && (!allowPlaintext || Keyring.isEnvelope(plaintext))) {
      try {
        plaintext = keyring.decrypt(plaintext, delivery.key());
      } catch (DecryptionException e) {
        plaintext = null;
        error = e;
      }
    }
    payload = plaintext;
    decryptionError = error;
  }

  /** Returns the payload, which may be null, or throws {@link DecryptionException}. */
  public byte[] payload() {
    if (decryptionError != null) {
      throw decryptionError;
    }
    return payload;
  }

  /** Returns {@link #payload} as UTF-8 text. */
  public String text() {
    return decode(payload());
  }

  /** Returns the error that {@link #payload} throws, if any. */
  public Optional<DecryptionException> decryptionError() {
    return Optional.ofNullable(decryptionError);
  }

  /** Returns the topic. */
  public String topic() {
    return delivery.topic();
  }

  /** Returns the partition. */
  public int partition() {
    return delivery.partition();
  }

  /** Returns the offset in the partition. */
  public long offset() {
    return delivery.offset();
  }

  /** Returns the id, or null. */
  public String id() {
    return delivery.id();
  }

  /** Returns the key as UTF-8 text, or null. */
  public String key() {
    return decode(delivery.key());
  }

  /** Returns the key, or null. */
  public byte[] keyBytes() {
    return delivery.key() == null ? null : delivery.key().clone();
  }

  /** Returns the content type, or null. */
  public String contentType() {
    return delivery.contentType();
  }

  /** Returns the time at which the message was stored. */
  public Instant timestamp() {
    return delivery.timestamp();
  }

  /** Returns the end of the time to live, or null. */
  public Instant expiresAt() {
    return delivery.expiresAt();
  }

  /** Returns the priority, from 0 to 9. */
  public int priority() {
    return delivery.priority();
  }

  /** Returns the number of this delivery, starting at 1. */
  public int attempt() {
    return delivery.attempt();
  }

  /** Returns all headers, in order. */
  public List<Header> headers() {
    return delivery.headers();
  }

  /** Returns the last header of a name, ignoring case, as UTF-8 text, or null. */
  public String header(String name) {
    byte[] value = null;
    for (Header header : headers()) {
      if (header.name().equalsIgnoreCase(name)) {
        value = header.value();
      }
    }
    return decode(value);
  }

  /** Returns the W3C {@code traceparent} header, or null. */
  public String traceparent() {
    return header("traceparent");
  }

  /** Returns the W3C {@code tracestate} header, or null. */
  public String tracestate() {
    return header("tracestate");
  }

  /** Acknowledges the message, so that it is not delivered again. */
  public CompletableFuture<Boolean> ack() {
    return inbox.settle(this, new Settlement(Settlement.Kind.ACK, null));
  }

  /** Requests redelivery after the subscription's backoff. */
  public CompletableFuture<Boolean> nack() {
    return inbox.settle(this, new Settlement(Settlement.Kind.NACK, null));
  }

  /** Requests redelivery after a delay of up to 7 days. */
  public CompletableFuture<Boolean> nack(Duration delay) {
    Checks.range("delay", delay, Duration.ZERO, MAX_NACK_DELAY);
    return inbox.settle(this, new Settlement(Settlement.Kind.NACK, delay));
  }

  /**
   * Requests redelivery after a delay, or after the subscription's backoff if that is null. If this
   * was the last attempt, the dead letter carries the error.
   */
  public CompletableFuture<Boolean> nackWithError(Duration delay, String error) {
    if (delay != null) {
      Checks.range("delay", delay, Duration.ZERO, MAX_NACK_DELAY);
    }
    return inbox.settle(this, new Settlement(Settlement.Kind.NACK, delay).withError(error));
  }

  /** Moves the message to the dead-letter topic. */
  public CompletableFuture<Boolean> deadLetter() {
    return deadLetterWithError(null);
  }

  /** Moves the message to the dead-letter topic, where it carries the error. */
  public CompletableFuture<Boolean> deadLetterWithError(String error) {
    return inbox.settle(this, new Settlement(Settlement.Kind.DEAD_LETTER, null).withError(error));
  }

  @Override
  public String toString() {
    return topic() + "/" + partition() + "@" + offset();
  }

  String token() {
    return delivery.token();
  }

  /** Returns the topic and the key, or null without a key. */
  Map.Entry<String, ByteBuffer> orderKey() {
    return delivery.key() == null ? null : Map.entry(topic(), ByteBuffer.wrap(delivery.key()));
  }

  /** Returns whether a group orders this message after the other one. */
  boolean follows(Message other) {
    return delivery.key() != null && topic().equals(other.topic())
        && partition() == other.partition() && offset() > other.offset()
        && priority() == other.priority() && !delivery.delayed() && !other.delivery.delayed()
        && Arrays.equals(delivery.key(), other.delivery.key());
  }

  private static String decode(byte[] bytes) {
    return bytes == null ? null : new String(bytes, UTF_8);
  }
}
