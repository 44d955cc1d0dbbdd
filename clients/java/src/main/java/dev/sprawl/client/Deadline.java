package dev.sprawl.client;

import java.time.Duration;
import java.util.concurrent.TimeUnit;

/** A time limit that several steps share. Times are in nanoseconds. */
record Deadline(long start, long length) {
  static Deadline after(Duration timeout) {
    return new Deadline(System.nanoTime(), timeout.toNanos());
  }

  long left() {
    return length - (System.nanoTime() - start);
  }

  /** Returns the end of the first part of this time. */
  Deadline part(double fraction) {
    return new Deadline(start, (long) (length * fraction));
  }

  /** Returns the time by which interrupted threads have ended, unless a callback blocks them. */
  Deadline withGrace() {
    return new Deadline(start, length + TimeUnit.SECONDS.toNanos(1));
  }
}
