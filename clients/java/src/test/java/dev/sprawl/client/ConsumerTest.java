package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import tools.jackson.databind.JsonNode;

@Timeout(60)
class ConsumerTest {
  private final BlockingQueue<MockNode.Reply> pulls = new LinkedBlockingQueue<>();
  private final Set<String> expired = ConcurrentHashMap.newKeySet();
  private final AtomicInteger joins = new AtomicInteger();
  private final MockNode node;
  private final SprawlClient client;
  private volatile double deadline = 600;
  private volatile MockNode.Reply defaultPull = MockNode.pulled(List.of());
  private volatile int ackStatus = 200;
  private volatile CompletableFuture<Void> ackGate = CompletableFuture.completedFuture(null);

  ConsumerTest() throws IOException {
    node = new MockNode(this::answer);
    client = SprawlClient.create(MockNode.stopped(), node.url());
  }

  @AfterEach
  void stop() {
    client.close();
    node.close();
  }

  private MockNode.Reply answer(MockNode.Call call) {
    if (call.path().endsWith("/subscribe")) {
      return MockNode.json(200, call.json().has("group")
          ? Map.of("id", "g~" + joins.incrementAndGet(), "session_timeout", deadline)
          : Map.of("id", "s"));
    }
    if (call.path().endsWith("/messages")) {
      Threads.sleep(10_000_000);
      return Objects.requireNonNullElse(pulls.poll(), defaultPull);
    }
    if ("PATCH".equals(call.method())) {
      return MockNode.json(200, Map.of("ack_wait", deadline, "backoff", List.of(1)));
    }
    ackGate.join();
    return MockNode.json(call.path().endsWith("/ack") ? ackStatus : 200,
        Map.of("ack_wait", deadline, "expired", expired));
  }

  /** Queues a pull response. The first letter of each id is the key. */
  private void deliver(String... ids) {
    pulls.add(MockNode.pulled(Arrays.stream(ids).map(id -> new MockNode.Item(
        id, id.substring(0, 1), Map.of("Traceparent", "parent"), id.getBytes(UTF_8))).toList()));
  }

  private List<String> tokens(String action) {
    return node.calls("/" + action).stream()
        .flatMap(call -> Json.list(call.json().path("tokens"), JsonNode::asString).stream())
        .toList();
  }

  private static Message next(Consumer consumer) {
    return consumer.iterator().next();
  }

  @Test
  void closeSendsAcksAndReturnsTheRestByLeaving() {
    deliver("a", "b", "c");
    Consumer consumer = client.group("g", "t").build();
    Message message = next(consumer);
    assertEquals("parent", message.traceparent());
    message.ack();
    consumer.close();
    assertEquals(List.of("a"), tokens("ack"));
    assertEquals(List.of(), tokens("nack"));
    assertEquals("DELETE", node.calls.getLast().method());
    assertFalse(consumer.iterator().hasNext());
  }

  @Test
  void closeOfASubscriptionReleasesTheRest() {
    deliver("a", "b", "c");
    try (Consumer consumer = client.subscription("s", "t").build()) {
      next(consumer);
    }
    assertEquals(List.of("b", "c"), tokens("release"));
  }

  @Test
  void ackDoesNotOvertakeAnEarlierNack() {
    deliver("b", "a1", "a2");
    try (Consumer consumer = client.group("g", "t").build()) {
      List<Message> held = List.of(next(consumer), next(consumer), next(consumer));
      ackGate = new CompletableFuture<>();
      held.get(0).ack();
      MockNode.eventually(() -> !tokens("ack").isEmpty());
      held.get(1).nack();
      held.get(2).ack();
      ackGate.complete(null);
    }
    assertEquals(List.of("b", "a1", "a2"),
        node.calls("ack").stream().map(call -> call.json().at("/tokens/0").asString()).toList());
  }

  @Test
  void settlementsCarryTheirOptionsAndReportLostLeases() {
    deliver("a", "b", "c");
    expired.add("c");
    try (Consumer consumer = client.subscription("s", "t").build()) {
      Message first = next(consumer);
      assertTrue(first.nack(Duration.ofSeconds(2)).join());
      first.ack().join();
      assertTrue(next(consumer).deadLetter().join());
      assertFalse(next(consumer).ack().join());
    }
    assertEquals("2000ms", node.calls("/nack").get(0).json().path("delay").asString());
    assertTrue(node.calls("/nack").get(1).json().path("dead_letter").asBoolean());
    assertEquals(List.of("c"), tokens("ack"));
    assertTrue(node.calls.stream().noneMatch(call -> "DELETE".equals(call.method())));
  }

  @Test
  void extendsHeldAndBufferedMessagesAndThenSendsHeartbeats() {
    deadline = 0.3;
    deliver("a", "b");
    Consumer consumer = client.group("g", "t").build();
    Message held = next(consumer);
    MockNode.eventually(() -> tokens("extend").containsAll(List.of("a", "b")));
    held.ack().join();
    expired.add("b");
    MockNode.eventually(() -> tokens("release").contains("b"));
    int heartbeats = node.calls("/heartbeat").size();
    MockNode.eventually(() -> node.calls("/heartbeat").size() > heartbeats);
    deliver("c");
    assertEquals("c", next(consumer).text());
  }

  @Test
  void maximumLeaseFreesCapacity() {
    deadline = 0.3;
    // After a pause, the consumer releases a message before it is taken, and needs another.
    defaultPull = MockNode.pulled(List.of(new MockNode.Item("a", "a", Map.of(), null)));
    Consumer consumer =
        client.subscription("s", "t").maxUnsettled(1).maxLease(Duration.ofMillis(500)).build();
    Message first = next(consumer);
    assertTrue(next(consumer).receivedAt - first.receivedAt >= 500_000_000);
  }

  @Test
  void nackAndDeadLetterWithholdLaterMessagesOfTheirKey() {
    deliver("a1", "a2", "b1", "b2", "b3!");
    Consumer consumer = client.group("g", "t").build();
    next(consumer).nack().join();
    next(consumer).deadLetter();
    assertEquals("b3!", next(consumer).text());
    consumer.close();
    assertEquals(List.of("a1", "b1"), tokens("nack"));
  }

  @Test
  void survivesFailuresAndRejoins() {
    pulls.addAll(List.of(MockNode.problem(503, "no"), MockNode.problem(404, "no")));
    deliver("a");
    assertTrue(next(client.group("g", "t").build()).ack().join());
    assertEquals(1, node.calls("/subscriptions/g~2/ack").size());
  }

  @Test
  void lostMembershipDropsBufferedMessages() {
    deliver("a", "b");
    deliver("c");
    ackStatus = 404;
    Consumer consumer = client.group("g", "t").build();
    assertFalse(next(consumer).ack().join());
    assertEquals("c", next(consumer).text());
    assertEquals(2, joins.get());
  }

  @Test
  void permanentFailureReachesTheReceiver() {
    pulls.add(MockNode.problem(404, "no"));
    Consumer consumer = client.subscription("s", "t").build();
    assertEquals(404, assertThrows(SprawlException.class, () -> next(consumer)).status());
  }

  @Test
  void handlerOutcomeSettlesEvenIfItCloses() {
    deliver("a", "b");
    Consumer consumer = client.group("g", "t").build();
    consumer.run(message -> {
      if ("a".equals(message.text())) {
        throw new IOException("failed");
      }
      consumer.close();
    });
    assertEquals(List.of("a"), tokens("nack"));
    assertEquals(List.of("b"), tokens("ack"));
    assertEquals("DELETE", node.calls.getLast().method());
  }

  @Test
  void undecryptableMessageFailsAloneAndCanBeSettled() {
    Keyring keyring = Keyring.parse(KeyringTest.OLD);
    byte[] envelope = keyring.encrypt("ok".getBytes(UTF_8), "k".getBytes(UTF_8));
    for (boolean allow : new boolean[] {false, true}) {
      pulls.add(MockNode.pulled(List.of(new MockNode.Item("0", "other", Map.of(), envelope),
          new MockNode.Item("1", "k", Map.of(), new byte[1]),
          new MockNode.Item("2", "k", Map.of(), null),
          new MockNode.Item("3", "k", Map.of(), envelope))));
      try (Consumer consumer =
          client.subscription("s", "t").keyring(keyring).allowPlaintext(allow).build()) {
        Message tampered = next(consumer);
        assertThrows(DecryptionException.class, tampered::payload);
        assertTrue(tampered.deadLetter().join());
        assertEquals(allow, next(consumer).decryptionError().isEmpty());
        assertEquals(allow, next(consumer).decryptionError().isEmpty());
        assertEquals("ok", next(consumer).text());
      }
    }
  }

  @Test
  void retryDelayGrowsUntilTheSubscriptionHasABackoff() {
    var options = new Handlers.Options(1, Duration.ofSeconds(2), Duration.ofMinutes(5));
    assertEquals(Duration.ofSeconds(32), options.delayAfter(3));
    assertEquals(Duration.ofMinutes(5), options.delayAfter(10_000));
    deliver("a", "b");
    Consumer consumer = client.group("g", "t").build();
    consumer.run(message -> {
      if ("b".equals(message.text())) {
        consumer.update(SubscriptionSettings.empty().backoff(Duration.ofSeconds(1)));
        consumer.close();
      }
      throw new IOException("no database");
    });
    assertEquals(List.of("2000ms", ""),
        node.calls("/nack").stream().map(call -> call.json().path("delay").asString()).toList());
  }

  @Test
  void concurrentHandlersKeepKeyOrderAcrossAFailure() {
    deliver("a1", "a2", "b1", "b2", "c1");
    Consumer consumer = client.group("g", "t").concurrency(2).build();
    Set<String> started = ConcurrentHashMap.newKeySet();
    consumer.run(message -> {
      started.add(message.text());
      switch (message.text()) {
        case "a1" -> {
          MockNode.eventually(() -> started.contains("b2"));
          throw new IOException("no database");
        }
        case "b2" -> MockNode.eventually(() -> started.contains("c1"));
        case "c1" -> consumer.close();
        default -> { }
      }
    });
    assertEquals(Set.of("a1", "b1", "b2", "c1"), started);
    assertEquals(Set.of("b1", "b2", "c1"), Set.copyOf(tokens("ack")));
  }

  @Test
  void interruptedHandlerReleasesItsMessage() {
    deliver("a", "b");
    try (Consumer consumer = client.subscription("s", "t").build()) {
      assertThrows(SprawlException.class, () -> consumer.run(message -> {
        throw new InterruptedException();
      }));
    }
    assertTrue(Thread.interrupted());
    assertEquals(List.of("a", "b"), tokens("release"));
  }

  @Test
  void closeOfTheClientInterruptsHandlersAndCountsWhatIsLeft() throws Exception {
    deliver("a", "b");
    ackStatus = 503;
    var hasty = SprawlClient.builder(List.of(node.url())).closeTimeout(Duration.ZERO).build();
    Consumer consumer = hasty.group("g", "t").build();
    var ack = next(consumer).ack();
    var started = new CompletableFuture<Message>();
    var run = Threads.POOL.submit(() -> consumer.run(message -> {
      started.complete(message);
      new CompletableFuture<>().get();
    }));
    started.get();
    // The node's JSON answer to a publish is invalid, so the producer keeps retrying.
    var sent = hasty.producer().build().send("t", "x");
    CloseException error = assertThrows(CloseException.class, hasty::close);
    assertEquals(List.of(1L, 2L), List.of(error.unsent(), error.unsettled()));
    assertThrows(ExecutionException.class, ack::get);
    assertThrows(ExecutionException.class, sent::get);
    run.get();
  }

  @Test
  void seekSettlesAndReleasesFirst() {
    deliver("a", "b");
    deliver("c");
    Consumer consumer = client.group("g", "t").build();
    next(consumer).ack();
    consumer.seek(StartPosition.offset(7), "t", 0);
    assertEquals(List.of("b"), tokens("release"));
    assertEquals("/subscriptions/g/seek", node.calls.getLast().path());
    assertEquals("c", next(consumer).text());
  }

  @Test
  void windowFollowsThePaceOfTheApplication() {
    Window window = new Window(6);
    // The messages of a response, the milliseconds that they took, and the next size.
    int[][] steps = {{1, 0, 2}, {0, 1, 1}, {4, 1, 6}, {6, 190, 3}, {1, 900, 1}};
    for (int[] step : steps) {
      window.onResponse(step[0], 0);
      assertEquals(step[2], window.resize(step[1] * 1_000_000L));
    }
  }
}
