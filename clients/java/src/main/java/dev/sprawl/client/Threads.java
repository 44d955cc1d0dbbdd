package dev.sprawl.client;

import java.util.concurrent.ExecutorService;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;

/** Helpers for background threads. */
final class Threads {
  static final System.Logger LOG = System.getLogger("dev.sprawl.client");
  /** Threads for requests and producers. They end when idle, so unused objects hold none. */
  static final ExecutorService POOL = new ThreadPoolExecutor(0, Integer.MAX_VALUE,
      5, TimeUnit.SECONDS, new SynchronousQueue<>(), task -> daemon("worker", task));

  private Threads() {}

  static Thread daemon(String name, Runnable task) {
    Thread thread = new Thread(task, "sprawl-" + name);
    thread.setDaemon(true);
    return thread;
  }

  /** Waits for a thread to end, like {@link #awaitUninterruptibly}. */
  static boolean join(Thread thread, Deadline deadline) {
    return uninterruptibly(deadline, () -> !thread.isAlive(),
        nanos -> TimeUnit.NANOSECONDS.timedJoin(thread, nanos));
  }

  /** Like {@link #await}, but an interrupt is kept for the caller, and does not end the wait. */
  static boolean awaitUninterruptibly(Object monitor, Deadline deadline, BooleanSupplier done) {
    return uninterruptibly(deadline, done, nanos -> TimeUnit.NANOSECONDS.timedWait(monitor, nanos));
  }

  /** Waits on a monitor that the caller holds, and returns whether the condition became true. */
  static boolean await(Object monitor, long nanos, BooleanSupplier condition) {
    long start = System.nanoTime();
    while (!condition.getAsBoolean()) {
      long left = nanos - (System.nanoTime() - start);
      if (left <= 0) {
        return false;
      }
      try {
        TimeUnit.NANOSECONDS.timedWait(monitor, left);
      } catch (InterruptedException e) {
        throw interrupted(e);
      }
    }
    return true;
  }

  static void sleep(long nanos) {
    try {
      TimeUnit.NANOSECONDS.sleep(nanos);
    } catch (InterruptedException e) {
      throw interrupted(e);
    }
  }

  static SprawlException interrupted(InterruptedException cause) {
    Thread.currentThread().interrupt();
    return new SprawlException("the thread was interrupted", cause);
  }

  private static boolean uninterruptibly(Deadline deadline, BooleanSupplier done, Wait wait) {
    boolean interrupted = false;
    while (!done.getAsBoolean() && deadline.left() > 0) {
      try {
        wait.atMost(deadline.left());
      } catch (InterruptedException e) {
        interrupted = true;
      }
    }
    if (interrupted) {
      Thread.currentThread().interrupt();
    }
    return done.getAsBoolean();
  }

  private interface Wait {
    void atMost(long nanos) throws InterruptedException;
  }
}
