package dev.sprawl.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A thread-safe producer that batches messages, and retries them under the same ids.
 *
 * <p>Futures complete on the producer's threads, so their callbacks should not block. Cancelling a
 * future does not withdraw its message.
 */
public final class Producer implements AutoCloseable {
  private static final int MAX_IN_FLIGHT = 4;
  private static final int MAX_BATCH_MESSAGES = 10_000;
  private static final int MAX_BATCH_BYTES = 64 << 20;
  private static final Duration MAX_DELIVERY_TIMEOUT = Duration.ofSeconds(100);
  private static final List<String> TRACE_HEADERS = List.of("traceparent", "tracestate");

  private final SprawlClient client;
  private final Keyring keyring;
  private final TraceInjector traceInjector;
  private final Lane.Limits limits;
  private final BufferBudget budget;
  private final FirstFailure firstFailure;
  private final List<Lane> lanes = new ArrayList<>();
  private final Router router;
  private final String writerName = UUID.randomUUID().toString().replace("-", "");
  private final String idPrefix = writerName + "-";
  private final AtomicLong nextId = new AtomicLong();
  private final AtomicLong keylessBytes = new AtomicLong();
  private final Runnable wakeLanes = this::endLinger;

  private Producer(Builder options) {
    client = options.client;
    firstFailure = new FirstFailure(client.unreportedFailures());
    keyring = options.keyring;
    traceInjector = options.traceInjector;
    limits = new Lane.Limits(options.batchMessages, options.batchBytes, options.linger.toNanos(),
        options.deliveryTimeout.toNanos());
    budget = new BufferBudget(options.bufferBytes);
    router = new Router(client.transport());
    AtomicLong laneIds = new AtomicLong();
    for (int index = 0; index < options.maxInFlight; index++) {
      WriterLane writer = new WriterLane(writerName, laneIds);
      lanes.add(new Lane(this, client.transport(), router, writer, limits, budget));
    }
  }

  /** Sends a UTF-8 payload without a key, like {@link #send(OutgoingMessage)}. */
  public CompletableFuture<PublishResult> send(String topic, String payload) {
    return send(OutgoingMessage.of(topic, payload));
  }

  /** Sends a payload without a key, like {@link #send(OutgoingMessage)}. */
  public CompletableFuture<PublishResult> send(String topic, byte[] payload) {
    return send(OutgoingMessage.of(topic, payload));
  }

  /**
   * Queues a message, and blocks while the buffer is full. The future fails with a {@link
   * NotStoredException} or an {@link OutcomeUnknownException}.
   */
  public CompletableFuture<PublishResult> send(OutgoingMessage message) {
    PendingMessage pending = encode(message);
    // A callback that waited for space would block the thread that frees it.
    long patience = inCallback() ? 0 : limits.deliveryNanos();
    try {
      if (!budget.acquire(pending.weight(), patience, wakeLanes)) {
        pending.fail(Problem.local("the producer's buffer is full", true, null));
      } else if (!lane(pending).add(pending)) {
        budget.release(pending.weight());
        pending.fail(Problem.local("the producer is closed", true, null));
      }
    } catch (SprawlException e) {
      pending.fail(Problem.local(e.detail(), true, e));
    }
    return pending.future;
  }

  /**
   * Waits until every message sent so far is stored or has failed.
   *
   * @throws PublishException the first failure since the previous flush
   */
  public void flush() {
    rejectCallback("flush");
    long[] targets = lanes.stream().mapToLong(Lane::beginFlush).toArray();
    for (int index = 0; index < targets.length; index++) {
      lanes.get(index).awaitFlush(targets[index]);
    }
    reportFailure();
  }

  /**
   * Rejects further messages, and flushes for at most the client's close timeout. Then it fails the
   * remaining messages, and throws {@link CloseException}. Otherwise it throws like {@link #flush}.
   */
  @Override
  public void close() {
    close(client.closeDeadline());
  }

  void close(Deadline deadline) {
    rejectCallback("close");
    lanes.forEach(Lane::beginClose);
    lanes.forEach(lane -> lane.drainOrAbort(deadline));
    long unsent = lanes.stream().mapToLong(lane -> lane.awaitClose(deadline.withGrace())).sum();
    router.close();
    client.unregister(this);
    if (unsent > 0) {
      CloseException late = new CloseException(unsent, 0);
      PublishException first = firstFailure.take();
      if (first != null) {
        late.addSuppressed(first);
      }
      throw late;
    }
    reportFailure();
  }

  private void reportFailure() {
    PublishException failure = firstFailure.take();
    if (failure != null) {
      throw failure;
    }
  }

  void endLinger() {
    lanes.forEach(Lane::beginFlush);
  }

  private PendingMessage encode(OutgoingMessage message) {
    String id = message.id == null ? idPrefix + nextId.getAndIncrement() : message.id;
    Map<String, String> headers = traceInjector == null ? message.headers : traced(message.headers);
    byte[] payload = message.payload;
    if (payload == null) {
      payload = new byte[0]; // A publish deletes its key with an empty payload.
    } else if (keyring != null) {
      payload = keyring.encrypt(payload, BatchWriter.bytes(message.key));
    }
    byte[] encoded = BatchWriter.item(message, id, headers, payload);
    boolean resend = message.id != null && message.id.startsWith(idPrefix);
    return new PendingMessage(message, id, resend, encoded, firstFailure);
  }

  /** Adds trace context. A message with its own parent gets none, so traces are never mixed. */
  private Map<String, String> traced(Map<String, String> headers) {
    if (headers.keySet().stream().anyMatch("traceparent"::equalsIgnoreCase)) {
      return headers;
    }
    Map<String, String> carrier = new HashMap<>();
    traceInjector.inject(carrier);
    Map<String, String> merged = new LinkedHashMap<>(headers);
    for (String name : TRACE_HEADERS) {
      String value = carrier.get(name);
      if (value != null && headers.keySet().stream().noneMatch(name::equalsIgnoreCase)) {
        merged.put(name, value);
      }
    }
    return merged;
  }

  /** Chooses a lane by key. Keyless messages fill one lane's batch before they use the next. */
  private Lane lane(PendingMessage message) {
    long position;
    if (message.orderKey == null) {
      int share = Math.max(message.encoded.length, limits.batchBytes() / limits.batchMessages());
      position = keylessBytes.getAndAdd(share) / limits.batchBytes();
    } else {
      int hash = message.orderKey.key().hashCode();
      position = hash ^ hash >>> 16;
    }
    return lanes.get(Math.floorMod(position, lanes.size()));
  }

  private boolean inCallback() {
    for (Lane lane : lanes) {
      if (lane.isCurrentThread()) {
        return true;
      }
    }
    return false;
  }

  private void rejectCallback(String method) {
    if (inCallback()) {
      throw new IllegalStateException(method + " would deadlock in the callback of a send");
    }
  }

  /** Options of a producer. */
  public static final class Builder {
    private final SprawlClient client;
    private Duration linger = Duration.ofMillis(5);
    private Duration deliveryTimeout = Duration.ofSeconds(60);
    private int batchMessages = 1000;
    private int batchBytes = 1 << 20;
    private int bufferBytes = 32 << 20;
    private int maxInFlight = MAX_IN_FLIGHT;
    private Keyring keyring;
    private TraceInjector traceInjector;

    Builder(SprawlClient client) {
      this.client = client;
    }

    /** Sets the time that a message waits for its batch to fill. Default: 5 ms. */
    public Builder linger(Duration value) {
      linger = Checks.duration("linger", value);
      return this;
    }

    /** Sets the time after which a message fails, at most 100 s. Default: 60 s. */
    public Builder deliveryTimeout(Duration value) {
      deliveryTimeout =
          Checks.range("deliveryTimeout", value, Duration.ofMillis(1), MAX_DELIVERY_TIMEOUT);
      return this;
    }

    /** Limits the messages in a request, at most 10,000. Default: 1,000. */
    public Builder batchMessages(int value) {
      batchMessages = Checks.range("batchMessages", value, 1, MAX_BATCH_MESSAGES);
      return this;
    }

    /** Limits the size of a request. A larger message is sent alone. Default: 1 MiB. */
    public Builder batchBytes(int value) {
      batchBytes = Checks.range("batchBytes", value, 1, MAX_BATCH_BYTES);
      return this;
    }

    /** Limits the memory of unfinished messages, beyond which a send blocks. Default: 32 MiB. */
    public Builder bufferBytes(int value) {
      bufferBytes = Checks.range("bufferBytes", value, 1, Integer.MAX_VALUE);
      return this;
    }

    /** Limits concurrent batches, each with one request per leader, from 1 to 4. Default: 4. */
    public Builder maxInFlight(int value) {
      maxInFlight = Checks.range("maxInFlight", value, 1, MAX_IN_FLIGHT);
      return this;
    }

    /** Encrypts payloads with the first key of a keyring. */
    public Builder keyring(Keyring value) {
      keyring = Objects.requireNonNull(value, "keyring");
      return this;
    }

    /** Adds trace context to each message that has no {@code traceparent} header. */
    public Builder traceInjector(TraceInjector value) {
      traceInjector = Objects.requireNonNull(value, "traceInjector");
      return this;
    }

    /** Starts the producer. */
    public Producer build() {
      if (linger.compareTo(deliveryTimeout) >= 0) {
        throw new IllegalArgumentException("linger must be shorter than deliveryTimeout");
      }
      Producer producer = new Producer(this);
      client.register(producer);
      return producer;
    }
  }
}
