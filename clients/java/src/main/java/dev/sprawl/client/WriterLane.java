package dev.sprawl.client;

import java.util.List;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Numbers the batches of a lane for the {@code Sprawl-Writer} header. A partition remembers the
 * generated ids of a lane's newest batch, however much other traffic it gets. Only the lane's
 * thread uses it.
 */
final class WriterLane {
  private final String name;
  private final AtomicLong laneIds;
  private long id;
  private long number;
  private boolean hasResend;
  private boolean hasUnknown;

  /** Takes the producer's id prefix without its dash, and a counter that its lanes share. */
  WriterLane(String name, AtomicLong laneIds) {
    this.name = name;
    this.laneIds = laneIds;
    id = laneIds.incrementAndGet();
  }

  /** Starts a batch. Every message of the previous one must have its outcome. */
  void begin(List<PendingMessage> batch) {
    if (hasUnknown) {
      // A higher number would make the partitions forget ids that the application may resend.
      id = laneIds.incrementAndGet();
      number = 0;
      hasUnknown = false;
    }
    number++;
    hasResend = batch.stream().anyMatch(message -> message.resend);
  }

  /** Records that a message of the current batch has failed. */
  void failed(PendingMessage message) {
    hasUnknown |= message.ambiguous;
  }

  /** Adds the header to a request of the current batch. */
  Transport.Request label(Transport.Request request) {
    if (hasResend) {
      // The node would take the resent id for one of this batch.
      return request;
    }
    return request.withHeader("Sprawl-Writer", name + "/" + id + "/" + number);
  }
}
