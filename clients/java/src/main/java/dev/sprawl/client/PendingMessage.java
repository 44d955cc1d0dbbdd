package dev.sprawl.client;

import java.util.concurrent.CompletableFuture;

/** An encoded message in a producer's buffer. Only its lane changes it. */
final class PendingMessage {
  /** Approximate heap use of a buffered message, beyond its encoding. */
  private static final int OVERHEAD_BYTES = 200;

  /** The scope of message order. */
  record OrderKey(String topic, String key) {}

  final CompletableFuture<PublishResult> future = new CompletableFuture<>();
  final String topic;
  final String id;
  /** Whether the application has supplied an id with the producer's own prefix. */
  final boolean resend;
  final OrderKey orderKey;
  final byte[] encoded;
  final long createdAt = System.nanoTime();
  private final FirstFailure firstFailure;
  long sequence;
  boolean ambiguous;
  Problem lastProblem;

  PendingMessage(OutgoingMessage message, String id, boolean resend, byte[] encoded,
      FirstFailure firstFailure) {
    topic = message.topic;
    this.id = id;
    this.resend = resend;
    this.encoded = encoded;
    this.firstFailure = firstFailure;
    orderKey = message.key == null ? null : new OrderKey(message.topic, message.key);
  }

  long weight() {
    return (long) encoded.length + OVERHEAD_BYTES;
  }

  void fail(Problem problem) {
    PublishException failure =
        ambiguous ? new OutcomeUnknownException(id, problem) : new NotStoredException(id, problem);
    firstFailure.record(failure);
    future.completeExceptionally(failure);
  }
}
