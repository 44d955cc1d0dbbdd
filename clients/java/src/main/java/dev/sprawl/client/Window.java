package dev.sprawl.client;

import java.util.concurrent.TimeUnit;

/** Sizes pulls by the application's pace, so that a slow consumer leaves the backlog to others. */
final class Window {
  /** The amount of work that a consumer takes in one pull. */
  private static final long TARGET_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  private final int max;
  private int size = 1;
  private int count;
  private long receivedAt;

  Window(int max) {
    this.max = max;
  }

  void onResponse(int messages, long now) {
    count = messages;
    receivedAt = now;
    if (messages == 0) {
      reset(); // The pace before a pause says little about the messages after it.
    }
  }

  /** Starts again with one message. */
  void reset() {
    size = 1;
    count = 0;
  }

  /** Returns the size of a pull that the application needs now. */
  int resize(long now) {
    if (count > 0) {
      long paced = count * TARGET_NANOS / Math.max(1, now - receivedAt);
      size = (int) Math.max(1, Math.min(paced, Math.min(max, Math.max(size, 2 * count))));
      count = 0;
    }
    return size;
  }
}
