package dev.sprawl.client;

import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;

/** A producer's first failed message since its last flush. */
final class FirstFailure {
  private final Registry registry;
  private final AtomicReference<PublishException> failure = new AtomicReference<>();

  FirstFailure(Registry registry) {
    this.registry = registry;
  }

  void record(PublishException exception) {
    if (failure.compareAndSet(null, exception)) {
      registry.add(this);
    }
  }

  /** Returns the failure, which then counts as reported, or null. */
  PublishException take() {
    return failure.getAndSet(null);
  }

  /** Keeps failures for the close of a client, even those of producers that were dropped. */
  static final class Registry {
    /** One failure is enough to make the close throw. */
    private static final int MAX_PRODUCERS = 64;

    private final Set<FirstFailure> unreported = new LinkedHashSet<>();

    private synchronized void add(FirstFailure first) {
      unreported.removeIf(other -> other.failure.get() == null);
      if (unreported.size() < MAX_PRODUCERS) {
        unreported.add(first);
      }
    }

    synchronized List<PublishException> take() {
      List<PublishException> failures = new ArrayList<>();
      for (FirstFailure first : unreported) {
        PublishException exception = first.take();
        if (exception != null) {
          failures.add(exception);
        }
      }
      unreported.clear();
      return failures;
    }
  }
}
