package dev.sprawl.client;

import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** Runs a consumer's handlers, and settles each message by the result of its handler. */
final class Handlers {
  /** Consecutive failures from which each one pauses the handlers. */
  private static final int PAUSE_FAILURES = 10;
  private static final int RETRY_DELAY_FACTOR = 4;

  /** Concurrency and retry options. */
  record Options(int concurrency, Duration retryDelay, Duration maxRetryDelay) {
    Duration delayAfter(int attempt) {
      double millis = retryDelay.toMillis() * Math.pow(RETRY_DELAY_FACTOR, attempt - 1);
      return Duration.ofMillis((long) Math.min(millis, maxRetryDelay.toMillis()));
    }
  }

  private final Inbox inbox;
  private final Membership membership;
  private final Options options;
  private final boolean decrypts;

  // Guarded by this.
  private final Set<Thread> threads = new HashSet<>();
  private long failures;
  private boolean abandoned;

  Handlers(Inbox inbox, Membership membership, Options options, boolean decrypts) {
    this.inbox = inbox;
    this.membership = membership;
    this.options = options;
    this.decrypts = decrypts;
  }

  /** Handles messages until the inbox stops. Then calls {@code onStop}, and awaits the handlers. */
  void run(Consumer.Handler handler, Runnable onStop) {
    ExecutorService pool = Executors.newCachedThreadPool(task -> Threads.daemon("handler", task));
    Executor executor = options.concurrency() == 1 ? Runnable::run : pool;
    AtomicInteger active = new AtomicInteger();
    try {
      while (true) {
        awaitFewer(active, options.concurrency());
        Message message = inbox.takeForHandler();
        if (message == null) {
          return;
        }
        active.incrementAndGet();
        executor.execute(() -> handle(handler, message, active));
      }
    } finally {
      try {
        onStop.run();
        awaitFewer(active, 1);
      } finally {
        pool.shutdownNow(); // Passes an interrupt of this thread on to the handlers.
      }
    }
  }

  synchronized boolean isCurrentThread() {
    return threads.contains(Thread.currentThread());
  }

  /** Interrupts the handlers that have outlasted a close. */
  synchronized void abandon() {
    abandoned = true;
    threads.forEach(Thread::interrupt);
    notifyAll();
  }

  private synchronized void awaitFewer(AtomicInteger active, int limit) {
    Threads.await(this, Long.MAX_VALUE, () -> abandoned || active.get() < limit);
  }

  private void handle(Consumer.Handler handler, Message message, AtomicInteger active) {
    boolean succeeded = false;
    String error = null;
    try {
      if (enter()) {
        handler.handle(message);
        succeeded = true;
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    } catch (Exception e) {
      error = decrypts ? null : e.toString(); // It may quote a decrypted payload.
      Threads.LOG.log(System.Logger.Level.WARNING,
          "the handler of " + message + " failed on attempt " + message.attempt(), e);
    } finally {
      finish(message, succeeded, error, active);
    }
  }

  private synchronized boolean enter() {
    threads.add(Thread.currentThread());
    return !abandoned;
  }

  private synchronized void finish(Message message, boolean succeeded, String error,
      AtomicInteger active) {
    threads.remove(Thread.currentThread());
    inbox.finishHandler(message, succeeded ? onSuccess() : onFailure(message.attempt(), error));
    if (abandoned) {
      Thread.interrupted(); // The interrupt was meant for the handler, not for the caller of run.
    }
    active.decrementAndGet();
    notifyAll();
  }

  private Settlement onSuccess() {
    failures = 0;
    inbox.pause(null);
    return new Settlement(Settlement.Kind.ACK, null);
  }

  private Settlement onFailure(int attempt, String error) {
    if (Thread.currentThread().isInterrupted()) {
      return Settlement.RELEASE;
    }
    if (membership.hasBackoff() || options.retryDelay().isZero()) {
      return new Settlement(Settlement.Kind.NACK, null).withError(error);
    }
    // If everything fails, the cause is not the messages, and the backlog keeps its attempts.
    if (++failures >= PAUSE_FAILURES) {
      inbox.pause(Deadline.after(options.retryDelay()));
    }
    return new Settlement(Settlement.Kind.NACK, options.delayAfter(attempt)).withError(error);
  }
}
