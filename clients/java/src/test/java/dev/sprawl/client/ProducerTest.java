package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class ProducerTest {
  private static Producer.Builder producer(String... nodes) {
    return SprawlClient.create(nodes).producer().linger(Duration.ofSeconds(50));
  }

  private static OutgoingMessage message(String id, String key) {
    return OutgoingMessage.of("t", "secret").id(id).key(key);
  }

  /** Sends messages with ids 0, 1, and so on in one batch, and waits for their outcomes. */
  private static List<CompletableFuture<PublishResult>> batch(MockNode node, String... keys) {
    List<CompletableFuture<PublishResult>> futures = new ArrayList<>();
    boolean reported = false;
    try (Producer producer = producer(node.url()).maxInFlight(1).build()) {
      for (String key : keys) {
        futures.add(producer.send(message(Integer.toString(futures.size()), key)));
      }
    } catch (PublishException e) {
      reported = true;
    }
    assertEquals(futures.stream().anyMatch(CompletableFuture::isCompletedExceptionally), reported);
    assertTrue(futures.stream().allMatch(CompletableFuture::isDone));
    return futures;
  }

  private static <T extends Throwable> T failure(Class<T> type, CompletableFuture<?> future) {
    return assertInstanceOf(type, assertThrows(ExecutionException.class, future::get).getCause());
  }

  @Test
  void failsOverAndRetriesTheSameCiphertextAndId() throws IOException {
    Keyring keyring = Keyring.parse(KeyringTest.OLD);
    try (MockNode broken = new MockNode(call -> MockNode.HANG_UP);
        MockNode good = MockNode.storingAfter();
        Producer producer =
            producer(MockNode.stopped(), broken.url(), good.url()).keyring(keyring).build()) {
      var future = producer.send("t", "secret");
      producer.flush();
      assertEquals(3, future.getNow(null).partition());
      MockNode.Call retry = good.calls("/batch").get(0);
      assertArrayEquals(broken.calls("/batch").get(0).body(), retry.body());
      byte[] envelope = retry.items().get(0).payload();
      assertEquals("secret", new String(keyring.decrypt(envelope, null), UTF_8));
    }
  }

  @Test
  void bodiesOfSeveralSlicesAndReusedBuffersArriveIntact() throws IOException {
    int slice = BodySlices.MAX_SLICE_BYTES;
    Random random = new Random(1);
    try (MockNode node = MockNode.storingAfter();
        Producer producer = producer(node.url()).maxInFlight(1).build()) {
      for (int size : new int[] {10, 3 * slice, slice, 10, 33 * slice, 10}) {
        byte[] payload = new byte[size];
        random.nextBytes(payload);
        producer.send(OutgoingMessage.of("t", payload).id("0"));
        producer.flush();
        MockNode.Call call = node.calls.remove(0);
        assertArrayEquals(payload, call.items().get(0).payload());
        assertEquals(size + 22, call.body().length);
      }
    }
  }

  @Test
  void waitsForRetryAfterOfHeaderAndResult() throws IOException {
    try (MockNode node = MockNode.storingAfter(
        MockNode.problem(503, "no").header("Retry-After", "1"), MockNode.results(429))) {
      batch(node, "a").get(0).join();
      assertTrue(node.calls.get(1).nanos() - node.calls.get(0).nanos() >= 1e9);
      assertTrue(node.calls.get(2).nanos() - node.calls.get(1).nanos() >= 1e9);
    }
  }

  @Test
  void overtakenMessagesFailAndOthersRetryInOrder() throws IOException {
    try (MockNode node =
        MockNode.storingAfter(MockNode.results(503, 504, 503, 200, 200, 504, 504, 503))) {
      var futures = batch(node, "a", "b", "c", "a", "b", "c", "d", "d");
      failure(NotStoredException.class, futures.get(0));
      failure(OutcomeUnknownException.class, futures.get(1));
      failure(NotStoredException.class, futures.get(2));
      futures.subList(3, 8).forEach(CompletableFuture::join);
      assertEquals(List.of("5", "6", "7"), node.calls.get(1).ids());
    }
  }

  @Test
  void invalidMessageFailsAlone() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.results(422, 200))) {
      var futures = batch(node, "a", "a");
      NotStoredException error = failure(NotStoredException.class, futures.get(0));
      assertEquals(List.of(422, "urn:sprawl:problem:test", "detail"),
          List.of(error.status(), error.type(), error.detail()));
      assertEquals(1, futures.get(1).join().offset());
    }
  }

  @Test
  void refusalAfterAnAmbiguousAttemptIsUnknown() throws IOException {
    for (MockNode.Reply first : List.of(MockNode.HANG_UP, MockNode.json(502, "proxy"),
        MockNode.json(200, "garbage"), MockNode.results(504))) {
      try (MockNode node = MockNode.storingAfter(first, MockNode.problem(403, "no"))) {
        var error = failure(OutcomeUnknownException.class, batch(node, "a").get(0));
        assertEquals("0", error.messageId());
        assertEquals(403, error.status());
      }
    }
  }

  @Test
  void unsentMessageExpiresAsNotStored() throws IOException {
    try (Producer producer = producer(MockNode.stopped()).linger(Duration.ZERO)
        .deliveryTimeout(Duration.ofMillis(300)).build()) {
      var error = failure(NotStoredException.class, producer.send("t", "secret"));
      assertTrue(error.detail().contains("delivery timeout"));
      assertFalse(error.toString().contains("secret"));
      assertEquals(error, assertThrows(NotStoredException.class, producer::flush));
    }
  }

  @Test
  void closeOfTheClientReportsAnUnreportedFailureOnce() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.results(422))) {
      SprawlClient client = SprawlClient.create(node.url());
      var error = failure(NotStoredException.class, client.producer().build().send("t", "x"));
      assertEquals(error, assertThrows(NotStoredException.class, client::close));
      client.close();
    }
  }

  @Test
  void oversizedBatchIsHalvedUntilOneMessageFails() throws IOException {
    try (MockNode node = new MockNode(call -> call.items().size() > 2 || call.ids().contains("2")
        ? MockNode.problem(413, "no") : MockNode.stored(call))) {
      var futures = batch(node, "a", "a", "a", "a", "a", "a");
      assertEquals(413, failure(NotStoredException.class, futures.remove(2)).status());
      futures.forEach(CompletableFuture::join);
    }
  }

  @Test
  void fullBufferBlocksTheSender() throws IOException {
    Semaphore gate = new Semaphore(0);
    try (MockNode node = new MockNode(call -> {
      gate.acquireUninterruptibly();
      return MockNode.stored(call);
    }); Producer producer = producer(node.url()).bufferBytes(1).build()) {
      var first = producer.send("t", "1");
      var second = CompletableFuture.supplyAsync(() -> producer.send("t", "2"));
      MockNode.eventually(() -> !node.calls.isEmpty());
      boolean blocked = !second.isDone();
      gate.release(2);
      second.join();
      assertTrue(blocked && first.isDone());
    }
  }

  @Test
  void messageIsStoredWhileTheCommonPoolIsBlocked() throws IOException {
    int threads = ForkJoinPool.getCommonPoolParallelism();
    Semaphore gate = new Semaphore(0);
    for (int index = 0; index < threads; index++) {
      ForkJoinPool.commonPool().execute(gate::acquireUninterruptibly);
    }
    try (MockNode node = MockNode.storingAfter()) {
      MockNode.eventually(() -> gate.getQueueLength() == threads);
      batch(node, "a").getFirst().join();
      assertEquals(1, node.calls.size());
    } finally {
      gate.release(threads);
    }
  }

  @Test
  void keysStayInOrderAcrossLanesAndRetries() throws IOException {
    Map<String, List<Integer>> log = new ConcurrentHashMap<>();
    AtomicInteger requests = new AtomicInteger();
    try (MockNode node = new MockNode(call -> {
      if (requests.incrementAndGet() % 3 == 0) {
        return MockNode.problem(503, "no");
      }
      call.items().forEach(item -> log.computeIfAbsent(item.key(), key -> new ArrayList<>())
          .add(Integer.valueOf(item.id())));
      return MockNode.stored(call);
    }); Producer producer = producer(node.url()).batchMessages(20).build()) {
      for (int index = 0; index < 400; index++) {
        producer.send(message(Integer.toString(index), "k" + index % 8));
      }
    }
    assertEquals(8, log.size());
    for (List<Integer> ids : log.values()) {
      assertEquals(50, ids.size());
      assertEquals(ids.stream().sorted().distinct().toList(), ids);
    }
  }

  @Test
  void traceContextNeverOverwritesHeaders() throws IOException {
    Map<String, String> context = Map.of("traceparent", "hook", "tracestate", "state");
    try (MockNode node = MockNode.storingAfter();
        Producer producer = producer(node.url()).traceInjector(c -> c.putAll(context)).build()) {
      producer.send(message("0", "a"));
      producer.send(message("1", "a").header("TraceParent", "own"));
      producer.flush();
      assertEquals(List.of(context, Map.of("TraceParent", "own")),
          node.calls.get(0).items().stream().map(MockNode.Item::headers).toList());
    }
  }

  @Test
  void tombstoneIsEmptyDespiteAKeyring() throws IOException {
    try (MockNode node = MockNode.storingAfter();
        Producer producer = producer(node.url()).keyring(Keyring.parse(KeyringTest.OLD)).build()) {
      producer.send(OutgoingMessage.tombstone("t", "a"));
      producer.flush();
      assertEquals(0, node.calls.get(0).items().get(0).payload().length);
    }
  }

  @Test
  void closingTheClientFlushesAndRejectsFurtherMessages() throws IOException {
    try (MockNode node = MockNode.storingAfter()) {
      SprawlClient client = SprawlClient.create(node.url());
      Producer producer = client.producer().linger(Duration.ofSeconds(50)).build();
      var sent = producer.send("t", "1");
      var deadlock = sent.thenRun(producer::flush);
      client.close();
      assertNotNull(sent.getNow(null));
      failure(IllegalStateException.class, deadlock);
      failure(NotStoredException.class, producer.send("t", "2"));
    }
  }
}
