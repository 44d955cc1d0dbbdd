package dev.sprawl.client;

import java.util.concurrent.TimeUnit;

/** Logs the start of an outage, a periodic reminder, and its end. */
final class OutageLog {
  private static final long INTERVAL_NANOS = TimeUnit.SECONDS.toNanos(30);

  // Outlives a recovery, so that one failing partition among healthy ones cannot flood the log.
  private long warnedAt = System.nanoTime() - INTERVAL_NANOS;
  private boolean open;

  /** Records the problem of an attempt, or null for a success. */
  synchronized void record(Problem problem) {
    if (problem == null && open) {
      open = false;
      Threads.LOG.log(System.Logger.Level.INFO, "the cluster is available again");
    } else if (problem != null && problem.retriable() && problem.status() != Problem.THROTTLED
        && System.nanoTime() - warnedAt >= INTERVAL_NANOS) {
      open = true;
      warnedAt = System.nanoTime();
      Threads.LOG.log(System.Logger.Level.WARNING,
          "the cluster is unavailable; retrying: " + problem);
    }
  }
}
