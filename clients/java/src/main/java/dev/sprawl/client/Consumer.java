package dev.sprawl.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;

/**
 * A thread-safe consumer of a subscription, or member of a group.
 *
 * <p>It retries temporary failures until it is closed. After a permanent one, such as a rejected
 * token or a deleted subscription, every receive throws {@link SprawlException}.
 */
public final class Consumer implements AutoCloseable, Iterable<Message> {
  private static final int MAX_CONCURRENCY = 1000;
  private static final Duration MAX_LAST_PULL_WAIT = Duration.ofSeconds(3);

  /** A callback for {@link #run}. */
  @FunctionalInterface
  public interface Handler {
    /** Processes one message. */
    void handle(Message message) throws Exception;
  }

  private final SprawlClient client;
  private final Inbox inbox;
  private final Membership membership;
  private final Settler settler;
  private final Thread pollThread;
  private final Thread settleThread;
  private final Thread leaseThread;
  private final Handlers handlers;
  private final Object closeLock = new Object();
  private volatile boolean closeAfterHandler;
  private boolean closed;

  private Consumer(Builder options) {
    client = options.client;
    Transport transport = client.transport();
    inbox = new Inbox(options.group, options.maxPull, options.maxUnsettled, options.maxLease);
    membership = new Membership(transport, options.request, inbox);
    settler = new Settler(transport, membership, inbox);
    handlers = new Handlers(inbox, membership,
        new Handlers.Options(options.concurrency, options.retryDelay, options.maxRetryDelay),
        options.keyring != null);
    pollThread = Threads.daemon("poller", new Poller(transport, membership, inbox,
        new Poller.Options(options.pollWait, options.keyring, options.allowPlaintext)));
    settleThread = Threads.daemon("settler", settler);
    leaseThread = Threads.daemon("leases", new LeaseKeeper(transport, membership, inbox));
  }

  /** Waits for the next message. The result is empty after the timeout, or once closed. */
  public Optional<Message> receive(Duration timeout) {
    return Optional.ofNullable(inbox.take(Checks.positive("timeout", timeout).toNanos()));
  }

  /** Returns a blocking iterator, which ends when the consumer is closed. */
  @Override
  public Iterator<Message> iterator() {
    return new Iterator<>() {
      private Message next;

      @Override
      public boolean hasNext() {
        if (next == null) {
          next = inbox.take(Long.MAX_VALUE);
        }
        return next != null;
      }

      @Override
      public Message next() {
        if (!hasNext()) {
          throw new NoSuchElementException("the consumer is closed");
        }
        Message message = next;
        next = null;
        return message;
      }
    };
  }

  /**
   * Calls a handler for each message until the consumer is closed: on this thread, or on up to
   * {@link Builder#concurrency} others. Messages of one topic and key run one at a time.
   *
   * <p>Unless the handler settles a message, it is acknowledged when the handler returns. An
   * exception is logged, and the message is retried after {@link Builder#retryDelay}. An interrupt
   * counts no attempt.
   */
  public void run(Handler handler) {
    handlers.run(Objects.requireNonNull(handler, "handler"), () -> {
      if (closeAfterHandler) {
        close();
      }
    });
  }

  /**
   * Restarts the delivery of the subscription or the whole group at a position. Waits for the open
   * pull and releases the buffer first, so that the next message is from that position.
   */
  public void seek(StartPosition to) {
    reposition(() -> client.subscriptions().seek(membership.name(), to));
  }

  /** Seeks in one topic, like {@link #seek(StartPosition)}. */
  public void seek(StartPosition to, String topic) {
    reposition(() -> client.subscriptions().seek(membership.name(), to, topic));
  }

  /** Seeks in one partition, like {@link #seek(StartPosition)}. */
  public void seek(StartPosition to, String topic, int partition) {
    reposition(() -> client.subscriptions().seek(membership.name(), to, topic, partition));
  }

  /** Changes only the given settings of the subscription or group, and adopts them. */
  public void update(SubscriptionSettings settings) {
    membership.update(settings);
  }

  /**
   * Releases the messages that were not handed out, waits for the handlers, sends pending
   * settlements, and leaves the group. In a handler, it returns at once, and {@link #run} closes.
   *
   * <p>It takes at most the client's close timeout, and interrupts the handlers after three
   * quarters of it. Throws {@link CloseException} for unfinished work, or {@link SprawlException}
   * if a settlement failed.
   */
  @Override
  public void close() {
    close(client.closeDeadline());
  }

  void close(Deadline deadline) {
    rejectCallback("close");
    stop();
    if (handlers.isCurrentThread()) {
      return;
    }
    synchronized (closeLock) {
      if (!closed) {
        closed = true;
        shutDown(deadline);
      }
    }
  }

  /** Stops handing out messages. */
  void stop() {
    if (handlers.isCurrentThread()) {
      closeAfterHandler = true;
    }
    inbox.stop();
  }

  private void reposition(Runnable seek) {
    rejectCallback("seek");
    inbox.whileDrained(seek);
  }

  private void rejectCallback(String method) {
    if (Thread.currentThread() == settleThread) {
      throw new IllegalStateException(method + " would deadlock in the callback of a settlement");
    }
  }

  /** Ignores interrupts: one often triggers a shutdown, which must still send the pending acks. */
  private void shutDown(Deadline deadline) {
    // A cancelled pull may leave messages leased. Only leaving a group releases those.
    if (!membership.isGroup()) {
      long wait = Math.min(MAX_LAST_PULL_WAIT.toNanos(), deadline.length() / 2);
      Threads.join(pollThread, new Deadline(deadline.start(), wait));
      inbox.releaseAll();
    }
    end(pollThread, deadline);
    Set<Message> unsettled = new HashSet<>(inbox.close(deadline.part(0.75)));
    handlers.abandon();
    Threads.join(settleThread, deadline);
    SprawlException failure = settler.closeFailure();
    unsettled.addAll(inbox.unconfirmed());
    settler.abort();
    end(settleThread, deadline);
    end(leaseThread, deadline);
    // On its own thread, so that the deadline can end any of its attempts.
    Thread leave = Threads.daemon("leave", membership::leave);
    leave.start();
    Threads.join(leave, deadline);
    end(leave, deadline);
    client.unregister(this);
    if (!unsettled.isEmpty()) {
      throw new CloseException(0, unsettled.size());
    }
    if (failure != null) {
      throw failure;
    }
  }

  private static void end(Thread thread, Deadline deadline) {
    thread.interrupt();
    Threads.join(thread, deadline.withGrace());
  }

  /**
   * Options of a consumer. The start position and the delivery settings apply when the subscription
   * or group is created. A group ignores other values later, and a subscription rejects them,
   * unless {@link #updateExisting} is set.
   */
  public static final class Builder {
    private final SprawlClient client;
    private final boolean group;
    private final Map<String, Object> request = new LinkedHashMap<>();
    private int maxPull = 100;
    private int maxUnsettled = 1000;
    private Duration pollWait = Duration.ofSeconds(2);
    private Duration maxLease = Duration.ofHours(1);
    private int concurrency = 1;
    private Duration retryDelay = Duration.ofSeconds(2);
    private Duration maxRetryDelay = Duration.ofMinutes(5);
    private boolean updateExisting;
    private Keyring keyring;
    private boolean allowPlaintext;

    Builder(SprawlClient client, boolean group, String id, List<String> topics) {
      this.client = client;
      this.group = group;
      request.put(group ? "group" : "id", Objects.requireNonNull(id, "id"));
      if (!topics.isEmpty()) {
        request.put("topics", topics);
      }
    }

    /** Sets the start position. Default: {@link StartPosition#LATEST}. */
    public Builder from(StartPosition position) {
      return setting("from", position.json);
    }

    /** Sets the length of a lease, after which a crashed consumer's messages are redelivered. */
    public Builder ackWait(Duration value) {
      return setting("ack_wait", Json.duration(value));
    }

    /** Sets the number of deliveries after which a message is dead-lettered. */
    public Builder maxDeliver(int value) {
      return setting("max_deliver", value);
    }

    /** Sets the delays before the second delivery, the third, and so on. */
    public Builder backoff(Duration... delays) {
      return setting("backoff", Arrays.stream(delays).map(Json::duration).toList());
    }

    /** Sets the time after which a group removes this member if it is unresponsive. */
    public Builder sessionTimeout(Duration value) {
      return setting("session_timeout", Json.duration(value));
    }

    /** Replaces the group member of this name. Running processes must use different names. */
    public Builder instanceId(String value) {
      return setting("instance_id", value);
    }

    /** Sets any field of the subscribe request, such as {@code filter} or {@code expires}. */
    public Builder setting(String name, Object value) {
      request.put(Objects.requireNonNull(name, "name"), value);
      return this;
    }

    /** Applies the given delivery settings to an existing subscription or group. */
    public Builder updateExisting(boolean value) {
      updateExisting = value;
      return this;
    }

    /** Limits the handlers that {@link Consumer#run} calls at once, at most 1,000. Default: 1. */
    public Builder concurrency(int value) {
      concurrency = Checks.range("concurrency", value, 1, MAX_CONCURRENCY);
      return this;
    }

    /**
     * Sets the delay after a message's first failure in {@link Consumer#run}, which grows fourfold
     * with each attempt. Default: 2 s. A {@link #backoff} takes precedence.
     */
    public Builder retryDelay(Duration value) {
      retryDelay = Checks.range("retryDelay", value, Duration.ZERO, Message.MAX_NACK_DELAY);
      return this;
    }

    /** Limits the growth of the retry delay, at most 7 days. Default: 5 minutes. */
    public Builder maxRetryDelay(Duration value) {
      maxRetryDelay = Checks.range("maxRetryDelay", value, Duration.ZERO, Message.MAX_NACK_DELAY);
      return this;
    }

    /** Limits the messages of a pull, at most 1,000. Default: 100. A slow consumer pulls fewer. */
    public Builder maxPull(int value) {
      maxPull = Checks.range("maxPull", value, 1, 1000);
      return this;
    }

    /** Pauses pulls at this many unsettled messages, at most 10,000. Default: 1,000. */
    public Builder maxUnsettled(int value) {
      maxUnsettled = Checks.range("maxUnsettled", value, 1, Inbox.MAX_TOKENS);
      return this;
    }

    /** Sets the wait of a long poll, from 10 ms to 30 s. Default: 2 s. */
    public Builder pollWait(Duration value) {
      pollWait = Checks.range("pollWait", value, Duration.ofMillis(10), Duration.ofSeconds(30));
      return this;
    }

    /** Sets the time after its pull at which a lease is no longer extended. Default: 1 h. */
    public Builder maxLease(Duration value) {
      maxLease = Checks.positive("maxLease", value);
      return this;
    }

    /** Decrypts payloads with a keyring. */
    public Builder keyring(Keyring value) {
      keyring = Objects.requireNonNull(value, "keyring");
      return this;
    }

    /** Accepts unencrypted payloads and tombstones despite a keyring. Default: false. */
    public Builder allowPlaintext(boolean value) {
      allowPlaintext = value;
      return this;
    }

    /** Subscribes or joins, and starts the consumer. */
    public Consumer build() {
      Consumer consumer = new Consumer(this);
      if (updateExisting) {
        consumer.membership.updateExisting();
      }
      try {
        consumer.membership.join();
      } catch (SprawlException e) {
        consumer.membership.leave();
        throw e;
      }
      consumer.pollThread.start();
      consumer.settleThread.start();
      consumer.leaseThread.start();
      client.register(consumer);
      return consumer;
    }
  }
}
