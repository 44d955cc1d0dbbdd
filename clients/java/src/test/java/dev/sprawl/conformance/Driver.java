package dev.sprawl.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.sprawl.client.CloseException;
import dev.sprawl.client.Compression;
import dev.sprawl.client.Consumer;
import dev.sprawl.client.Keyring;
import dev.sprawl.client.Message;
import dev.sprawl.client.NotStoredException;
import dev.sprawl.client.OutgoingMessage;
import dev.sprawl.client.Producer;
import dev.sprawl.client.SprawlClient;
import dev.sprawl.client.StartPosition;
import dev.sprawl.client.SubscriptionSettings;
import dev.sprawl.client.TopicSettings;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/** The conformance driver: {@code Driver COMMAND JSON}. It uses only the public interface. */
public final class Driver {
  private static final ObjectMapper MAPPER = new ObjectMapper();

  private final JsonNode options;
  private final SprawlClient client;
  private final String topic;
  private final Keyring keyring;

  private Driver(JsonNode options, SprawlClient client) throws IOException {
    this.options = options;
    this.client = client;
    topic = options.get("topic").asString();
    keyring = options.hasNonNull("keyring")
        ? Keyring.load(Path.of(options.get("keyring").asString())) : null;
  }

  /** Runs one command, and exits with 0 only if it succeeded. */
  public static void main(String[] arguments) throws Exception {
    require(arguments.length == 2, "usage: Driver COMMAND JSON");
    JsonNode options = MAPPER.readTree(arguments[1]);
    List<String> nodes = new ArrayList<>();
    options.get("nodes").forEach(node -> nodes.add(node.asString()));
    SprawlClient.Builder builder = SprawlClient.builder(nodes);
    if (options.hasNonNull("token")) {
      builder.token(options.get("token").asString());
    }
    if (options.hasNonNull("ca_cert")) {
      builder.caFile(Path.of(options.get("ca_cert").asString()));
    }
    if (options.hasNonNull("client_cert")) {
      builder.clientCertificate(Path.of(options.get("client_cert").asString()),
          Path.of(options.get("client_key").asString()));
    }
    if (options.hasNonNull("tokens")) {
      JsonNode tokens = options.get("tokens");
      AtomicInteger calls = new AtomicInteger();
      builder.tokenProvider(
          () -> tokens.get(Math.min(calls.getAndIncrement(), tokens.size() - 1)).asString());
    }
    if (options.hasNonNull("close_timeout")) {
      builder.closeTimeout(seconds(options.get("close_timeout")));
    }
    if (options.hasNonNull("compression")) {
      String name = options.get("compression").asString();
      builder.compression(Compression.valueOf(name.toUpperCase(Locale.ROOT)));
    }
    try (SprawlClient client = builder.build()) {
      Driver driver = new Driver(options, client);
      switch (arguments[0]) {
        case "admin" -> driver.admin();
        case "produce" -> driver.produce();
        case "unobserved" -> driver.unobserved();
        case "consume" -> driver.consume();
        case "work" -> driver.work();
        case "manage" -> driver.manage();
        case "bench" -> driver.bench();
        default -> throw new IllegalArgumentException("unknown command " + arguments[0]);
      }
    } catch (CloseException e) {
      print("unsent", e.unsent(), "unsettled", e.unsettled());
      throw e;
    }
  }

  private void admin() {
    int partitions = options.get("partitions").asInt();
    client.topics().create(topic, TopicSettings.empty().partitions(partitions));
    require(client.topics().describe(topic).partitions().size() == partitions, "wrong partitions");
    require(isListed(topic), "the topic is not listed");
    String temporary = topic + ".temporary";
    client.topics().create(temporary, TopicSettings.empty());
    Duration ttl = Duration.ofHours(1);
    require(ttl.equals(client.topics().update(temporary, TopicSettings.empty().ttl(ttl)).ttl()),
        "the update had no effect");
    client.topics().delete(temporary);
    require(!isListed(temporary), "the deleted topic is listed");
  }

  private boolean isListed(String name) {
    return client.topics().list().stream().anyMatch(listed -> listed.name().equals(name));
  }

  private Producer producer() {
    Producer.Builder builder = client.producer();
    if (keyring != null) {
      builder.keyring(keyring);
    }
    if (options.hasNonNull("traceparent")) {
      String traceparent = options.get("traceparent").asString();
      builder.traceInjector(carrier -> carrier.put("traceparent", traceparent));
    }
    return builder.build();
  }

  private void produce() throws InterruptedException {
    int keys = options.path("keys").asInt(1);
    double rate = options.path("rate").asDouble(0);
    AtomicInteger failures = new AtomicInteger();
    Semaphore printed = new Semaphore(0);
    int sent = 0;
    try (Producer producer = producer()) {
      long start = System.nanoTime();
      for (; sent < options.get("count").asInt(); sent++) {
        int index = sent;
        if (rate > 0) {
          TimeUnit.NANOSECONDS.sleep(start + (long) (index * 1e9 / rate) - System.nanoTime());
        }
        var message = OutgoingMessage.of(topic, Integer.toString(index)).key("k" + index % keys);
        if (options.hasNonNull("deliver_at")) {
          message.deliverAt(Instant.ofEpochSecond(options.get("deliver_at").asLong()));
        }
        producer.send(message)
            .whenComplete((result, error) -> {
              if (error == null) {
                print("index", index, "id", result.id(), "partition", result.partition(),
                    "offset", result.offset());
              } else {
                failures.incrementAndGet();
                System.err.println(error.getMessage());
                print("index", index,
                    "error", error instanceof NotStoredException ? "not_stored" : "unknown");
              }
              printed.release();
            });
      }
    } catch (CloseException e) {
      // Past its deadline, close waits only a second for callbacks, which a pause can use up.
      printed.acquire(sent);
      throw e;
    }
    require(failures.get() == 0, failures + " messages failed");
  }

  private void unobserved() {
    String payload = options.get("payload").asString();
    Producer producer = producer();
    producer.send(topic, payload);
    boolean flush = isReported(producer::flush);
    boolean secondFlush = isReported(producer::flush);
    producer.send(topic, payload);
    print("flush", flush, "second_flush", secondFlush, "close", isReported(producer::close));
  }

  private static boolean isReported(Runnable finish) {
    try {
      finish.run();
      return false;
    } catch (NotStoredException e) {
      return true;
    }
  }

  private void manage() {
    String id = options.get("subscription").asString();
    client.topics().create(
        topic, TopicSettings.empty().partitions(options.get("partitions").asInt()));
    client.subscriptions().update(
        id, SubscriptionSettings.empty().maxDeliver(options.get("max_deliver").asInt()));
    client.subscriptions().seek(id, StartPosition.offset(options.get("seek").asLong()));
  }

  private void work() throws InterruptedException, ExecutionException {
    HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    var tasks = new ExecutorCompletionService<Object>(task -> {
      Thread thread = new Thread(task);
      thread.setDaemon(true);
      thread.start();
    });
    try (Consumer consumer = consumer()) {
      tasks.submit(() -> consumer.run(message -> post(http, message)), null);
      tasks.submit(System.in::readAllBytes);
      tasks.take().get();
    }
  }

  private void post(HttpClient http, Message message) throws IOException, InterruptedException {
    String body = MAPPER.createObjectNode().put("key", message.key())
        .put("payload", message.text()).put("attempt", message.attempt()).toString();
    HttpRequest request = HttpRequest.newBuilder(URI.create(options.get("handler").asString()))
        .POST(HttpRequest.BodyPublishers.ofString(body)).build();
    var response = http.send(request, HttpResponse.BodyHandlers.ofString());
    require(response.statusCode() == 200, response.body());
  }

  private Consumer consumer() {
    Consumer.Builder builder = options.hasNonNull("group")
        ? client.group(options.get("group").asString(), topic)
        : client.subscription(options.get("subscription").asString(), topic);
    option("ack_wait").map(Driver::seconds).ifPresent(builder::ackWait);
    option("session_timeout").map(Driver::seconds).ifPresent(builder::sessionTimeout);
    option("retry_delay").map(Driver::seconds).ifPresent(builder::retryDelay);
    option("max_deliver").map(JsonNode::asInt).ifPresent(builder::maxDeliver);
    option("concurrency").map(JsonNode::asInt).ifPresent(builder::concurrency);
    option("update_existing").map(JsonNode::asBoolean).ifPresent(builder::updateExisting);
    List<Duration> backoff = new ArrayList<>();
    options.path("backoff").forEach(delay -> backoff.add(seconds(delay)));
    if (!backoff.isEmpty()) {
      builder.backoff(backoff.toArray(Duration[]::new));
    }
    if (keyring != null) {
      builder.keyring(keyring);
    }
    return builder.from(StartPosition.EARLIEST).pollWait(Duration.ofMillis(200)).build();
  }

  private void consume() throws InterruptedException {
    Set<String> seen = new HashSet<>();
    try (Consumer consumer = consumer()) {
      while (seen.size() < options.get("count").asInt()) {
        seen.add(receive(consumer));
      }
      if (options.hasNonNull("seek")) {
        consumer.seek(StartPosition.offset(options.get("seek").asLong()));
        receive(consumer);
      }
    }
  }

  /** Prints and acknowledges the next message, and returns its position. */
  private String receive(Consumer consumer) throws InterruptedException {
    Message message = consumer.iterator().next();
    if (message.decryptionError().isPresent()) {
      print("partition", message.partition(), "offset", message.offset(), "error", "decryption");
    } else {
      print("key", message.key(), "payload", message.text(), "partition", message.partition(),
          "offset", message.offset(), "attempt", message.attempt(),
          "traceparent", message.traceparent());
    }
    TimeUnit.MILLISECONDS.sleep(seconds(options.path("hold")).toMillis());
    message.ack();
    return message.partition() + "/" + message.offset();
  }

  private void bench() {
    byte[] payload = new byte[1024];
    ThreadLocalRandom.current().nextBytes(payload);
    long duration = (long) (options.get("seconds").asDouble() * 1e9);
    AtomicLong stored = new AtomicLong();
    long sent = 0;
    long start = System.nanoTime();
    try (Producer producer = producer()) {
      for (; System.nanoTime() - start < duration; sent++) {
        producer.send(topic, payload).thenRun(stored::incrementAndGet);
      }
    }
    print("messages", stored.get(), "seconds", (System.nanoTime() - start) / 1e9);
    require(stored.get() == sent, sent - stored.get() + " messages failed");
  }

  private Optional<JsonNode> option(String name) {
    return Optional.ofNullable(options.get(name)).filter(value -> !value.isNull());
  }

  private static Duration seconds(JsonNode value) {
    return Duration.ofMillis(Math.round(value.asDouble() * 1000));
  }

  private static void print(Object... fields) {
    var line = MAPPER.createObjectNode();
    for (int index = 0; index < fields.length; index += 2) {
      line.set((String) fields[index], MAPPER.valueToTree(fields[index + 1]));
    }
    System.out.writeBytes((line + "\n").getBytes(UTF_8));
    System.out.flush();
  }

  private static void require(boolean condition, String otherwise) {
    if (!condition) {
      throw new IllegalStateException(otherwise);
    }
  }
}
