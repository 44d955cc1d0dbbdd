package dev.sprawl.client;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;

/** The state that a consumer's threads share: its messages, from the pull to the settlement. */
final class Inbox {
  /** Limit on the tokens in one ack, nack or extend. */
  static final int MAX_TOKENS = 10_000;
  /** Limit on the time for which a pull waits for the settlement of a lone message. */
  private static final Duration MAX_SETTLE_WAIT = Duration.ofSeconds(1);
  /** The time after which a busy consumer gives its prefetched messages back. */
  private static final Duration MAX_BUFFER_WAIT = Duration.ofMillis(250);

  /** A pull. The messages of a prefetch may wait behind others, so a crash is not their fault. */
  record Pull(int count, boolean prefetch) {}

  /** Messages of one membership that are settled in one request. */
  record Batch(String memberId, Settlement settlement) {}

  private final boolean ordered;
  private final int maxPull;
  private final Window window;
  private final int maxUnsettled;
  private final long maxLeaseNanos;
  private final Deque<Message> ready = new ArrayDeque<>();
  private final Set<Message> leased = new LinkedHashSet<>();
  // In the order of the calls: an ack that overtook a nack of its key would escape revocation.
  private final List<Map.Entry<Batch, List<Message>>> settling = new ArrayList<>();
  private final Set<Message> unconfirmed = new HashSet<>();
  private final Set<Message> running = new HashSet<>();
  private final Set<Map.Entry<String, ByteBuffer>> busyKeys = new HashSet<>();
  private Message lastSettled;
  private Deadline pause;
  private Deadline giveBackAt;
  private boolean pulling;
  private boolean settlesFirst;
  private int seeks;
  private int dispatchers;
  private int receivers;
  private boolean stopped;
  private boolean closed;
  private SprawlException failure;

  Inbox(boolean ordered, int maxPull, int maxUnsettled, Duration maxLease) {
    this.ordered = ordered;
    this.maxPull = maxPull;
    window = new Window(maxPull);
    this.maxUnsettled = maxUnsettled;
    maxLeaseNanos = maxLease.toNanos();
  }

  /** Returns the next message, or null after the timeout or once stopped. */
  synchronized Message take(long nanos) {
    if (ready.isEmpty()) {
      receivers++;
      notifyAll();
      try {
        Threads.await(this, nanos, () -> stopped || failure != null || !ready.isEmpty());
      } finally {
        receivers--;
      }
    }
    if (!stopped && ready.isEmpty() && failure != null) {
      throw failure;
    }
    if (receivers + dispatchers > 0) {
      notifyAll(); // The others may need a pull.
    }
    return stopped ? null : ready.pollFirst();
  }

  /** Returns the first message whose key is in no other handler, or null once stopped. */
  synchronized Message takeForHandler() {
    if (!stopped && Thread.currentThread().isInterrupted()) {
      throw Threads.interrupted(new InterruptedException());
    }
    dispatchers++;
    try {
      while (!stopped && firstFree() == null) {
        if (failure != null) {
          throw failure;
        }
        notifyAll();
        Deadline known = pause;
        if (!Threads.await(this, known == null ? Long.MAX_VALUE : known.left(),
            () -> stopped || failure != null || pause != known || firstFree() != null)) {
          pause = null;
        }
      }
    } finally {
      dispatchers--;
    }
    if (stopped) {
      return null;
    }
    Message message = firstFree();
    ready.remove(message);
    running.add(message);
    if (message.orderKey() != null) {
      busyKeys.add(message.orderKey());
    }
    notifyAll();
    return message;
  }

  /** Settles a handler's message unless the handler did, and frees its key in the same step. */
  synchronized void finishHandler(Message message, Settlement settlement) {
    settle(message, settlement);
    running.remove(message);
    busyKeys.remove(message.orderKey());
    notifyAll();
  }

  /** Starts no handler before a deadline; null ends the pause. */
  synchronized void pause(Deadline end) {
    pause = end;
    notifyAll();
  }

  /** Waits for a call that needs a pull. Returns null once stopped. */
  synchronized Pull beginPull() {
    while (giveBackAt != null && !ready.isEmpty()
        && !Threads.await(this, giveBackAt.left(), () -> stopped || needsPull())) {
      giveBack();
    }
    Threads.await(this, Long.MAX_VALUE, () -> stopped || needsPull());
    // A group withholds a key while an earlier pull has it. A receiver that collects several
    // messages of a key before it acks needs them in one pull.
    int count = Math.min(capacity(),
        ordered && receivers > 0 ? maxPull : window.resize(System.nanoTime()));
    pulling = true;
    // A crash costs a lone message an attempt, and the next message may cause one.
    if (settlesFirst) {
      awaitSent(MAX_SETTLE_WAIT.toNanos());
    }
    return stopped ? null : new Pull(count, count > 1 || !leased.isEmpty());
  }

  synchronized void endPull() {
    pulling = false;
    notifyAll();
  }

  /** Runs an action once no pull is open, the buffer is released and the settlements are sent. */
  void whileDrained(Runnable action) {
    try {
      synchronized (this) {
        seeks++;
        Threads.await(this, Long.MAX_VALUE, () -> stopped || !pulling);
        if (stopped) {
          throw new SprawlException("the consumer is closed", null);
        }
        releaseAll();
        awaitSent(Long.MAX_VALUE);
      }
      action.run();
    } finally {
      synchronized (this) {
        seeks--;
        notifyAll();
      }
    }
  }

  synchronized void add(Pull pull, List<Message> messages) {
    // No other member could take the messages of this member's partitions.
    giveBackAt = pull.prefetch() && !ordered ? Deadline.after(MAX_BUFFER_WAIT) : null;
    window.onResponse(messages.size(), System.nanoTime());
    settlesFirst = messages.size() == 1;
    ready.addAll(messages);
    leased.addAll(messages);
    notifyAll();
  }

  synchronized void fail(SprawlException error) {
    failure = error;
    notifyAll();
  }

  synchronized CompletableFuture<Boolean> settle(Message message, Settlement settlement) {
    if (message.settled != null) {
      return message.settled;
    }
    if (closed) {
      return CompletableFuture.failedFuture(new SprawlException("the consumer is closed", null));
    }
    enqueue(message, settlement);
    if (settlement.kind() != Settlement.Kind.ACK) {
      dropSuccessors(message);
    }
    return message.settled;
  }

  /** Waits for settlements, and returns them by request. Returns none once closed and drained. */
  synchronized List<Map.Entry<Batch, List<Message>>> awaitSettlements() {
    Threads.await(this, Long.MAX_VALUE, () -> closed || !settling.isEmpty());
    List<Map.Entry<Batch, List<Message>>> batches = List.copyOf(settling);
    settling.clear();
    return batches;
  }

  synchronized void finishSettlements(List<Message> messages) {
    messages.forEach(unconfirmed::remove);
    notifyAll();
  }

  /** Gives up the leases that reached the maximum time, and returns those to extend. */
  synchronized List<Message> dueForRenewal(long ageNanos) {
    long now = System.nanoTime();
    abandon(message -> now - message.receivedAt >= maxLeaseNanos);
    return leased.stream().filter(message -> now - message.renewedAt >= ageNanos).toList();
  }

  synchronized void renewed(List<Message> messages, long sentAt, Set<String> expired) {
    messages.forEach(message -> message.renewedAt = sentAt);
    // A revoked message returns with the same token, so a token alone does not identify a lease.
    Set<Message> sent = Set.copyOf(messages);
    abandon(message -> sent.contains(message) && expired.contains(message.token()));
  }

  /** Forgets the messages of a membership that has ended. */
  synchronized void revoke(String memberId) {
    ready.removeIf(message -> message.memberId.equals(memberId));
    leased.removeIf(message -> message.memberId.equals(memberId));
    notifyAll();
  }

  /** Stops handing out messages. */
  synchronized void stop() {
    stopped = true;
    notifyAll();
  }

  /** Waits for {@link #stop}, and returns whether it was called. */
  synchronized boolean awaitStop(long nanos) {
    return Threads.await(this, nanos, () -> stopped);
  }

  /** Releases the messages that were not handed out. */
  synchronized void releaseAll() {
    release(message -> true);
  }

  /** Waits for the handlers, and rejects further settlements. Returns the unfinished messages. */
  synchronized Set<Message> close(Deadline deadline) {
    Threads.awaitUninterruptibly(this, deadline, running::isEmpty);
    // Leaving a group releases its messages.
    if (!ordered) {
      releaseAll();
      running.forEach(message -> settle(message, Settlement.RELEASE));
    }
    ready.clear();
    closed = true;
    notifyAll();
    return Set.copyOf(running);
  }

  synchronized Set<Message> unconfirmed() {
    return Set.copyOf(unconfirmed);
  }

  synchronized boolean isClosed() {
    return closed;
  }

  /** Releases the buffer to the other consumers if the application is busy, or tries later. */
  private void giveBack() {
    giveBackAt = Deadline.after(MAX_BUFFER_WAIT);
    boolean handlerFree = dispatchers > 0 && pause == null;
    if (!ready.isEmpty() && receivers == 0 && !handlerFree) {
      releaseAll();
      window.reset();
      settlesFirst = true; // Otherwise the next pull would overtake these messages.
    }
  }

  private int capacity() {
    return Math.min(maxPull - ready.size(), maxUnsettled - leased.size() - unconfirmed.size());
  }

  private boolean needsPull() {
    return seeks == 0 && capacity() > 0 && (receivers > 0 && ready.isEmpty()
        || dispatchers > 0 && pause == null && firstFree() == null);
  }

  /** Returns the first message that a handler may have, or null. */
  private Message firstFree() {
    return pause != null ? null : ready.stream()
        .filter(message -> !busyKeys.contains(message.orderKey())).findFirst().orElse(null);
  }

  /** Waits for the settlements that are queued now. */
  private void awaitSent(long nanos) {
    Message last = lastSettled;
    Threads.await(this, nanos, () -> stopped || !unconfirmed.contains(last));
  }

  /** Stops extending leases. Messages that were handed out can still be settled. */
  private void abandon(Predicate<Message> test) {
    release(test);
    List<Message> abandoned = leased.stream().filter(test).toList();
    for (Message message : abandoned) {
      leased.remove(message);
      dropSuccessors(message);
      notifyAll();
    }
  }

  /**
   * Drops the buffered messages that a group revokes together with this one. They return with the
   * same tokens, so a nack could hit their next delivery.
   */
  private void dropSuccessors(Message message) {
    if (!ordered) {
      return;
    }
    for (Iterator<Message> iterator = ready.iterator(); iterator.hasNext(); ) {
      Message later = iterator.next();
      if (later.follows(message)) {
        iterator.remove();
        leased.remove(later);
      }
    }
  }

  private void release(Predicate<Message> test) {
    for (Iterator<Message> iterator = ready.iterator(); iterator.hasNext(); ) {
      Message message = iterator.next();
      if (test.test(message)) {
        iterator.remove();
        enqueue(message, Settlement.RELEASE);
      }
    }
  }

  private void enqueue(Message message, Settlement settlement) {
    message.settled = new CompletableFuture<>();
    leased.remove(message);
    Batch batch = new Batch(message.memberId, settlement);
    if (settling.isEmpty() || !settling.getLast().getKey().equals(batch)) {
      settling.add(Map.entry(batch, new ArrayList<>()));
    }
    settling.getLast().getValue().add(message);
    unconfirmed.add(message);
    lastSettled = message;
    notifyAll();
  }
}
