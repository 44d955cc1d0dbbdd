package dev.sprawl.client;

import java.net.URI;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.Callable;
import javax.net.ssl.SSLContext;

/** A thread-safe client of one cluster. Closing it closes its producers and consumers. */
public final class SprawlClient implements AutoCloseable {
  private final Transport transport;
  private final Duration closeTimeout;
  private final Object lock = new Object();
  private final Set<Consumer> consumers = new LinkedHashSet<>();
  // Weak, so that an idle producer that the application has dropped is collected.
  private final Set<Producer> producers = Collections.newSetFromMap(new WeakHashMap<>());
  private final FirstFailure.Registry unreportedFailures = new FirstFailure.Registry();
  private boolean closed;

  private SprawlClient(Transport transport, Duration closeTimeout) {
    this.transport = transport;
    this.closeTimeout = closeTimeout;
  }

  /** Returns a client with default options for these node URLs. It connects on first use. */
  public static SprawlClient create(String... nodes) {
    return builder(List.of(nodes)).build();
  }

  /** Returns a builder for these node URLs, which are tried in order. */
  public static Builder builder(List<String> nodes) {
    return new Builder(nodes);
  }

  /** Returns the topic administration interface. */
  public Topics topics() {
    return new Topics(transport);
  }

  /** Returns the interface to update and seek subscriptions and groups. */
  public Subscriptions subscriptions() {
    return new Subscriptions(transport);
  }

  /** Returns a builder of a producer. */
  public Producer.Builder producer() {
    return new Producer.Builder(this);
  }

  /** Returns a builder of a consumer that shares the messages of a subscription. */
  public Consumer.Builder subscription(String id, String... topics) {
    return new Consumer.Builder(this, false, id, List.of(topics));
  }

  /** Returns a builder of a group member, which receives the messages of each key in order. */
  public Consumer.Builder group(String id, String... topics) {
    return new Consumer.Builder(this, true, id, List.of(topics));
  }

  /**
   * Closes the consumers, and then the producers, which handlers may still use. They share one
   * close timeout, after which this throws {@link CloseException}. Otherwise it throws the first
   * {@link PublishException} that no flush has reported.
   */
  @Override
  public void close() {
    Deadline deadline = closeDeadline();
    List<Runnable> steps = new ArrayList<>();
    synchronized (lock) {
      closed = true;
      consumers.forEach(consumer -> steps.add(consumer::stop));
      producers.forEach(producer -> steps.add(producer::endLinger));
      consumers.forEach(consumer -> steps.add(() -> consumer.close(deadline)));
      producers.forEach(producer -> steps.add(() -> producer.close(deadline)));
    }
    List<RuntimeException> failures = new ArrayList<>();
    long unsent = 0;
    long unsettled = 0;
    for (Runnable step : steps) {
      try {
        step.run();
      } catch (CloseException e) {
        unsent += e.unsent();
        unsettled += e.unsettled();
      } catch (RuntimeException e) {
        failures.add(e);
      }
    }
    transport.disconnect();
    failures.addAll(unreportedFailures.take());
    if (unsent + unsettled > 0) {
      failures.addFirst(new CloseException(unsent, unsettled));
    }
    if (!failures.isEmpty()) {
      RuntimeException first = failures.removeFirst();
      failures.forEach(first::addSuppressed);
      throw first;
    }
  }

  Transport transport() {
    return transport;
  }

  FirstFailure.Registry unreportedFailures() {
    return unreportedFailures;
  }

  Deadline closeDeadline() {
    return Deadline.after(closeTimeout);
  }

  void register(Consumer consumer) {
    register(consumers, consumer, consumer::close);
  }

  void register(Producer producer) {
    register(producers, producer, producer::close);
  }

  /** Tracks a started producer or consumer, or closes it if the client is closed. */
  private <T> void register(Set<T> children, T child, Runnable close) {
    synchronized (lock) {
      if (!closed) {
        children.add(child);
        return;
      }
    }
    close.run();
    throw new IllegalStateException("the client is closed");
  }

  void unregister(Object child) {
    synchronized (lock) {
      consumers.remove(child);
      producers.remove(child);
    }
  }

  /** Options of a client. */
  public static final class Builder {
    private final List<String> nodes;
    private String token;
    private Callable<String> tokenProvider;
    private Path caFile;
    private Path certificateFile;
    private Path keyFile;
    private SSLContext sslContext;
    private Duration requestTimeout = Duration.ofSeconds(15);
    private Duration retryTimeout = Duration.ofSeconds(30);
    private Duration closeTimeout = Duration.ofSeconds(20);
    private Compression compression = Compression.NONE;

    private Builder(List<String> nodes) {
      if (nodes.isEmpty()) {
        throw new IllegalArgumentException("at least one node URL is required");
      }
      this.nodes = nodes.stream().map(Builder::baseUrl).toList();
    }

    /** Sets the bearer token. */
    public Builder token(String value) {
      token = TokenSource.validate(value);
      return this;
    }

    /**
     * Sets a callback that returns the bearer token. The client keeps a token for 60 s, or until a
     * node rejects it. An exception is retried like an outage. Calls do not overlap.
     */
    public Builder tokenProvider(Callable<String> value) {
      tokenProvider = Objects.requireNonNull(value, "tokenProvider");
      return this;
    }

    /** Trusts the certificates of a PEM file instead of the JDK's. */
    public Builder caFile(Path file) {
      caFile = Objects.requireNonNull(file, "file");
      return this;
    }

    /** Sets a PEM certificate chain, and its unencrypted PKCS #8 key in PEM. */
    public Builder clientCertificate(Path certificate, Path key) {
      certificateFile = Objects.requireNonNull(certificate, "certificate");
      keyFile = Objects.requireNonNull(key, "key");
      return this;
    }

    /** Sets a TLS context, as an alternative to PEM files. */
    public Builder sslContext(SSLContext value) {
      sslContext = Objects.requireNonNull(value, "sslContext");
      return this;
    }

    /** Limits one attempt of a request, not counting the wait of a long poll. Default: 15 s. */
    public Builder requestTimeout(Duration value) {
      requestTimeout = Checks.positive("requestTimeout", value);
      return this;
    }

    /** Limits the retries of administration, joins and settlements. Default: 30 s. */
    public Builder retryTimeout(Duration value) {
      retryTimeout = Checks.duration("retryTimeout", value);
      return this;
    }

    /** Limits the close of the client, a producer or a consumer. Default: 20 s. */
    public Builder closeTimeout(Duration value) {
      closeTimeout = Checks.duration("closeTimeout", value);
      return this;
    }

    /** Sets the coding of request and response bodies. Default: {@link Compression#NONE}. */
    public Builder compression(Compression value) {
      compression = Objects.requireNonNull(value, "compression");
      return this;
    }

    /** Reads the TLS files, and returns the client. */
    public SprawlClient build() {
      if (token != null && tokenProvider != null) {
        throw new IllegalArgumentException("tokenProvider cannot be combined with token");
      }
      boolean files = caFile != null || certificateFile != null;
      if (files && sslContext != null) {
        throw new IllegalArgumentException("sslContext cannot be combined with PEM files");
      }
      SSLContext tls = files ? Tls.context(caFile, certificateFile, keyFile) : sslContext;
      TokenSource tokens = new TokenSource(token, tokenProvider);
      Transport transport =
          new Transport(nodes, tokens, tls, requestTimeout, retryTimeout, compression);
      return new SprawlClient(transport, closeTimeout);
    }

    /** Validates a URL without quoting it, because it may hold a password. */
    private static String baseUrl(String url) {
      String host = "([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:.]+])";
      if (url == null || !url.matches("https?://" + host + "(:[0-9]{1,5})?(/[\\w./~-]*)?")
          || URI.create(url).getHost() == null || URI.create(url).getPort() > 65_535) {
        throw new IllegalArgumentException(
            "a node URL must have the form http[s]://HOST[:PORT][/PATH]");
      }
      return url.replaceAll("/+$", "");
    }
  }
}
