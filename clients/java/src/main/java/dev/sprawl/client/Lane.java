package dev.sprawl.client;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.Deque;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * An ordered queue of messages. While it has any, a thread sends them in batches, and finishes
 * every message of a batch before it starts the next. An attempt has one request per leader.
 */
final class Lane {
  /** Time by which the last attempt may outlast the delivery timeout. */
  private static final long LAST_ATTEMPT_GRACE_NANOS = TimeUnit.SECONDS.toNanos(5);

  /** Batching and retry limits. */
  record Limits(int batchMessages, int batchBytes, long lingerNanos, long deliveryNanos) {}

  private final Transport transport;
  private final Router router;
  private final Limits limits;
  private final BufferBudget budget;
  // Keeps a producer with queued messages reachable, so that closing its client flushes it.
  private final Producer owner;
  private final AtomicLong unsent = new AtomicLong();
  private volatile Thread thread;
  private volatile boolean aborted;

  // Guarded by this. Every message with a sequence below `completed` has a completed future.
  private final Deque<PendingMessage> queue = new ArrayDeque<>();
  private long queuedBytes;
  private long added;
  private long flushTarget;
  private long completed;
  private boolean active;
  private boolean closed;

  // Used only by the lane's thread.
  private final Backoff backoff = new Backoff();
  private final WriterLane writer;
  // The queued messages with a lower sequence are the unfinished ones of the current batch.
  private long batchEnd;
  private long byteLimit;
  private long retryAt = System.nanoTime();
  private Problem lastProblem;
  private ByteBuffer spareBody;

  Lane(Producer owner, Transport transport, Router router, WriterLane writer, Limits limits,
      BufferBudget budget) {
    this.transport = transport;
    this.router = router;
    this.writer = writer;
    this.limits = limits;
    this.budget = budget;
    byteLimit = limits.batchBytes();
    this.owner = owner;
  }

  boolean isCurrentThread() {
    return Thread.currentThread() == thread;
  }

  /** Queues a message, and returns false if the lane is closed. */
  synchronized boolean add(PendingMessage message) {
    if (closed) {
      return false;
    }
    boolean wasFull = hasFullBatch();
    message.sequence = added++;
    queue.addLast(message);
    queuedBytes += message.encoded.length;
    if (!active) {
      Threads.POOL.execute(this::run);
      active = true;
    } else if (!wasFull && hasFullBatch()) {
      notifyAll();
    }
    return true;
  }

  /** Ends the linger of the queued messages, and returns the argument of {@link #awaitFlush}. */
  synchronized long beginFlush() {
    flushTarget = added;
    notifyAll();
    return added;
  }

  synchronized void awaitFlush(long target) {
    Threads.await(this, Long.MAX_VALUE, () -> completed >= target);
  }

  synchronized void beginClose() {
    closed = true;
    notifyAll();
  }

  /** Waits for the queued messages, and makes them fail at the deadline. */
  synchronized void drainOrAbort(Deadline deadline) {
    if (!Threads.awaitUninterruptibly(this, deadline, () -> !active)) {
      aborted = true;
      if (thread != null) {
        thread.interrupt();
      }
    }
  }

  /** Returns the number of messages that the abort failed, or that a blocked callback holds up. */
  synchronized long awaitClose(Deadline deadline) {
    Threads.awaitUninterruptibly(this, deadline, () -> !active);
    return Math.max(unsent.getAndSet(0), added - completed);
  }

  private void run() {
    thread = Thread.currentThread();
    while (true) {
      // A callback may have set the interrupt flag; an abort also sets `aborted`.
      Thread.interrupted();
      List<PendingMessage> batch = nextBatch();
      if (batch.isEmpty()) {
        return;
      }
      requeue(timeLeft(batch.getFirst()) <= 0 ? expire(batch) : send(batch));
    }
  }

  /**
   * Waits until messages are due or have expired, and returns them: more of the current batch if it
   * is unfinished, or else a new batch. Returns no messages once the lane is idle.
   */
  private synchronized List<PendingMessage> nextBatch() {
    if (queue.isEmpty()) {
      active = false;
      thread = null;
      notifyAll();
      return List.of();
    }
    for (long wait = nanosUntilDue(); wait > 0; wait = nanosUntilDue()) {
      try {
        TimeUnit.NANOSECONDS.timedWait(this, wait);
      } catch (InterruptedException e) {
        Threads.LOG.log(System.Logger.Level.DEBUG, "ignored an interrupt of a producer thread");
      }
    }
    boolean continued = queue.peekFirst().sequence < batchEnd;
    List<PendingMessage> batch = new ArrayList<>();
    long bytes = BatchWriter.HEADER_BYTES;
    while (!queue.isEmpty() && batch.size() < limits.batchMessages()) {
      PendingMessage next = queue.peekFirst();
      if (continued && next.sequence >= batchEnd) {
        break;
      }
      bytes += next.encoded.length;
      if (!batch.isEmpty() && bytes > byteLimit) {
        break;
      }
      batch.add(queue.removeFirst());
      queuedBytes -= next.encoded.length;
    }
    if (!continued) {
      batchEnd = batch.getLast().sequence + 1;
      writer.begin(batch);
    }
    return batch;
  }

  private long nanosUntilDue() {
    PendingMessage first = queue.peekFirst();
    long now = System.nanoTime();
    boolean urgent = closed || first.sequence < flushTarget || first.sequence < batchEnd
        || hasFullBatch() || budget.exhausted();
    long linger = urgent ? 0 : first.createdAt + limits.lingerNanos() - now;
    return Math.min(Math.max(linger, retryAt - now), timeLeft(first));
  }

  private boolean hasFullBatch() {
    return queue.size() >= limits.batchMessages() || queuedBytes >= limits.batchBytes();
  }

  private long timeLeft(PendingMessage message) {
    return aborted ? 0 : limits.deliveryNanos() - (System.nanoTime() - message.createdAt);
  }

  private synchronized void requeue(List<PendingMessage> retries) {
    for (int index = retries.size() - 1; index >= 0; index--) {
      queue.addFirst(retries.get(index));
      queuedBytes += retries.get(index).encoded.length;
    }
    completed = queue.isEmpty() ? added : queue.peekFirst().sequence;
    notifyAll();
  }

  /** Fails the messages that have run out of time, and returns the others. */
  private List<PendingMessage> expire(List<PendingMessage> batch) {
    List<PendingMessage> remaining = new ArrayList<>();
    for (PendingMessage message : batch) {
      if (timeLeft(message) > 0) {
        remaining.add(message);
        continue;
      }
      Problem problem = message.lastProblem == null ? lastProblem : message.lastProblem;
      budget.release(message.weight());
      if (aborted) {
        unsent.incrementAndGet();
      }
      writer.failed(message);
      message.fail((problem == null ? Problem.local("it was never sent", true, null) : problem)
          .because(aborted ? "the close timeout passed" : "the delivery timeout passed"));
    }
    return remaining;
  }

  /** Makes one attempt, and returns the messages to retry. */
  private List<PendingMessage> send(List<PendingMessage> batch) {
    List<PublishAttempt.Part> parts = split(batch);
    Duration timeout = Duration.ofNanos(Math.min(transport.requestTimeout().toNanos(),
        timeLeft(batch.getFirst()) + LAST_ATTEMPT_GRACE_NANOS));
    PublishAttempt attempt = new PublishAttempt(transport, parts, timeout, () -> aborted);
    List<PendingMessage> oversized = new ArrayList<>();
    List<PendingMessage> retries = new ArrayList<>();
    List<PublishAttempt.Answer> resolved = new ArrayList<>();
    for (int left = parts.size(); left > 0; left--) {
      PublishAttempt.Answer answer = attempt.next();
      if (adaptSize(answer)) {
        oversized.addAll(answer.part().messages());
      } else {
        retries.addAll(resolve(answer.part().messages(), answer.outcomes()));
        resolved.add(answer);
      }
    }
    if (!resolved.isEmpty()) {
      schedule(resolved, retries);
    }
    retries.addAll(oversized);
    retries.sort(Comparator.comparingLong(message -> message.sequence));
    return retries;
  }

  private List<PublishAttempt.Part> split(List<PendingMessage> batch) {
    List<PublishAttempt.Part> parts = new ArrayList<>();
    router.split(batch).forEach((node, messages) -> {
      Transport.Request request = writer.label(BatchWriter.request(messages, spareBody));
      spareBody = null;
      parts.add(new PublishAttempt.Part(node, messages, request));
    });
    return parts;
  }

  /** Adapts the size of requests to an answer, and returns whether only the size was refused. */
  private boolean adaptSize(PublishAttempt.Answer answer) {
    if (answer.response() == null) {
      return false;
    }
    ByteBuffer body = answer.part().request().body();
    Problem problem = answer.response().problem();
    if (problem == null) {
      byteLimit = Math.min(limits.batchBytes(), byteLimit + byteLimit / 16 + 1);
      // Results prove that the body was sent. After a failure, HttpClient may still read it.
      spareBody = body.capacity() <= limits.batchBytes() ? body : null;
      return false;
    }
    // A node that rejects a large body may reset the connection before its 413 is read.
    boolean tooLarge = problem.status() == Problem.TOO_LARGE;
    boolean reset = problem.status() == 0 && !problem.refused();
    if (answer.part().messages().size() > 1 && (tooLarge || reset)) {
      long floor = tooLarge ? 1 : byteLimit / 4;
      byteLimit = Math.max(floor, body.limit() / 2);
      return tooLarge && problem.refused();
    }
    return false;
  }

  /** Completes the messages of a part that have a final outcome, and returns the others. */
  private List<PendingMessage> resolve(
      List<PendingMessage> part, List<BatchReader.Outcome> outcomes) {
    boolean[] overtaken = overtaken(part, outcomes);
    List<PendingMessage> retries = new ArrayList<>();
    long freed = 0;
    for (int index = 0; index < part.size(); index++) {
      PendingMessage message = part.get(index);
      Problem problem = outcomes.get(index).problem();
      if (problem == null) {
        freed += message.weight();
        message.future.complete(outcomes.get(index).result());
        continue;
      }
      message.ambiguous |= !problem.refused();
      if (problem.retriable() && !overtaken[index]) {
        message.lastProblem = problem;
        retries.add(message);
      } else {
        freed += message.weight();
        writer.failed(message);
        message.fail(problem.retriable()
            ? problem.because("a retry could store it after a later message of its key") : problem);
      }
    }
    budget.release(freed);
    return retries;
  }

  /** Logs an outage, and sets the time of the next attempt. */
  private void schedule(List<PublishAttempt.Answer> answers, List<PendingMessage> retries) {
    if (!aborted) {
      transport.outage().record(answers.stream().flatMap(answer -> answer.outcomes().stream())
          .map(BatchReader.Outcome::problem).filter(Objects::nonNull).findFirst().orElse(null));
    }
    Duration retryAfter = answers.stream().map(PublishAttempt.Answer::retryAfter)
        .max(Comparator.naturalOrder()).orElseThrow();
    if (retries.isEmpty()) {
      lastProblem = null;
      backoff.reset();
      retryAt = System.nanoTime() + retryAfter.toNanos();
    } else {
      lastProblem = retries.getLast().lastProblem;
      retryAt = System.nanoTime() + backoff.nextNanos(retryAfter);
    }
  }

  /**
   * Marks the failed messages whose retry could break key order: those before a stored message of
   * their key, and the refused ones before a message that may be stored.
   */
  private static boolean[] overtaken(
      List<PendingMessage> batch, List<BatchReader.Outcome> outcomes) {
    boolean[] overtaken = new boolean[batch.size()];
    if (outcomes.stream().allMatch(outcome -> outcome.problem() == null)) {
      return overtaken;
    }
    Set<PendingMessage.OrderKey> stored = new HashSet<>();
    Set<PendingMessage.OrderKey> uncertain = new HashSet<>();
    for (int index = batch.size() - 1; index >= 0; index--) {
      PendingMessage.OrderKey key = batch.get(index).orderKey;
      Problem problem = outcomes.get(index).problem();
      if (key == null) {
        continue;
      }
      if (problem == null) {
        stored.add(key);
        continue;
      }
      overtaken[index] = stored.contains(key) || problem.refused() && uncertain.contains(key);
      if (!problem.refused()) {
        uncertain.add(key);
      }
    }
    return overtaken;
  }
}
