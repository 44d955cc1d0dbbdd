package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class RoutingTest {
  // With both routings, n1 leads key "21" and id "c", and n2 leads key "foobar" and id "q".
  private static final String BY_RANGES = """
      "routing": "range", "leaders": ["n2", "n1"], "ranges": [
        {"start": "0000000000000000", "partition": 1},
        {"start": "8000000000000000", "partition": 0}]""";
  private static final String BY_MODULO = """
      "routing": "modulo", "leaders": ["n1", "n2", "n1", "n1", "n1"], "ranges": []""";

  /** Two nodes, and a producer with one lane that has found both. */
  private static final class Cluster implements AutoCloseable {
    final MockNode first;
    final MockNode second;
    final Producer producer;
    volatile Function<MockNode.Call, MockNode.Reply> secondHandler = MockNode::stored;

    Cluster(String routes) throws IOException {
      first = node(routes("n1", routes), MockNode::stored);
      second = node(routes("n2", routes), call -> secondHandler.apply(call));
      producer = producer(SprawlClient.builder(List.of(first.url(), second.url()))
          .closeTimeout(Duration.ZERO).build());
      MockNode.eventually(() -> {
        publish(producer, keyed("warm", "foobar"));
        return !batches(second).isEmpty();
      });
      assertEquals(List.of(1, 1), List.of(lookups(first), lookups(second)));
      first.calls.clear();
      second.calls.clear();
    }

    @Override
    public void close() {
      first.close();
      second.close();
    }
  }

  private static MockNode.Reply routes(String node, String fields) {
    String document = "{\"node\": \"" + node + "\", " + fields + "}";
    return new MockNode.Reply(200, document.getBytes(UTF_8), Map.of());
  }

  private static MockNode node(
      MockNode.Reply routes, Function<MockNode.Call, MockNode.Reply> handler) throws IOException {
    return new MockNode(
        call -> call.path().equals("/topics/t/routes") ? routes : handler.apply(call));
  }

  private static Producer producer(SprawlClient client) {
    return client.producer().maxInFlight(1).linger(Duration.ofSeconds(50)).build();
  }

  private static OutgoingMessage keyed(String id, String key) {
    return OutgoingMessage.of("t", "x").id(id).key(key);
  }

  private static void publish(Producer producer, OutgoingMessage... messages) {
    for (OutgoingMessage message : messages) {
      producer.send(message);
    }
    producer.flush();
  }

  /** Returns the ids of each publish request, concatenated. */
  private static List<String> batches(MockNode node) {
    return node.calls("/batch").stream().map(call -> String.join("", call.ids())).toList();
  }

  private static int lookups(MockNode node) {
    return node.calls("/routes").size();
  }

  private static String lastWriter(MockNode node) {
    return node.calls("/batch").getLast().header("Sprawl-Writer");
  }

  @Test
  void hashesMatchKnownVectors() {
    Map.of("21", -973932308, "foobar", -790332482, "abc", 479470107,
        "a-little-bit-long-string", -985981536)
        .forEach((key, hash) -> assertEquals(hash, TopicRoutes.murmur2(key.getBytes(UTF_8))));
    assertEquals(0xba7816bf8f01cfeaL, TopicRoutes.slot("abc".getBytes(UTF_8)));
  }

  @Test
  void malformedRoutesAreRejected() {
    for (String fields : List.of(BY_MODULO.replace("modulo", "other"),
        BY_MODULO.replace("modulo", "range"), BY_MODULO.replace("leaders", "other"),
        BY_RANGES.replace("0000000000000000", "0000000000000001"),
        BY_RANGES.replace("8000", "x000"), BY_RANGES.replace(": 1}", ": 2}"))) {
      var document = Json.read(routes("n1", fields).body());
      assertThrows(IllegalArgumentException.class, () -> new TopicRoutes(document));
    }
  }

  @Test
  void batchIsSplitByLeader() throws IOException {
    for (String routes : List.of(BY_RANGES, BY_MODULO)) {
      try (Cluster cluster = new Cluster(routes)) {
        publish(cluster.producer, keyed("0", "foobar"), keyed("1", "21"), keyed("q", null),
            keyed("c", null), keyed("2", "foobar"));
        assertEquals(List.of("1c"), batches(cluster.first));
        assertEquals(List.of("0q2"), batches(cluster.second));
        assertEquals(lastWriter(cluster.first), lastWriter(cluster.second));
        assertEquals(0, lookups(cluster.first) + lookups(cluster.second));
      }
    }
  }

  @Test
  void oversizedPartIsHalvedAlone() throws IOException {
    try (Cluster cluster = new Cluster(BY_RANGES)) {
      cluster.secondHandler =
          call -> call.ids().size() > 1 ? MockNode.problem(413, "no") : MockNode.stored(call);
      publish(cluster.producer, keyed("0", "foobar"), keyed("1", "21"), keyed("2", "foobar"));
      assertEquals(List.of("1"), batches(cluster.first));
      assertEquals(List.of("02", "0", "2"), batches(cluster.second));
    }
  }

  @Test
  void failedLeaderIsReplacedByTheCurrentNode() throws IOException {
    for (MockNode.Reply failure :
        List.of(MockNode.HANG_UP, MockNode.problem(503, "no"), MockNode.results(504))) {
      try (Cluster cluster = new Cluster(BY_RANGES)) {
        cluster.secondHandler = call -> failure;
        publish(cluster.producer, keyed("0", "foobar"), keyed("1", "21"));
        assertEquals(lastWriter(cluster.first), lastWriter(cluster.second));
        publish(cluster.producer, keyed("2", "foobar"));
        assertEquals(List.of("1", "0", "2"), batches(cluster.first));
        assertEquals(List.of("0"), batches(cluster.second));
      }
    }
  }

  @Test
  void closeFailsOnlyTheUnansweredPart() throws IOException {
    try (Cluster cluster = new Cluster(BY_RANGES)) {
      cluster.secondHandler = call -> {
        Threads.sleep(Long.MAX_VALUE);
        return MockNode.HANG_UP;
      };
      var held = cluster.producer.send(keyed("0", "foobar"));
      var answered = cluster.producer.send(keyed("1", "21"));
      cluster.producer.endLinger();
      answered.join();
      assertThrows(CloseException.class, cluster.producer::close);
      assertInstanceOf(OutcomeUnknownException.class, held.handle((_, error) -> error).join());
    }
  }

  @Test
  void failedLookupIsCachedAndNeverFailsOver() throws IOException {
    for (int status : List.of(404, 503)) {
      MockNode.Reply refusal = MockNode.problem(status, "no");
      try (MockNode first = node(refusal, MockNode::stored);
          MockNode second = node(MockNode.problem(404, "no"), MockNode::stored);
          SprawlClient client = SprawlClient.create(first.url(), second.url())) {
        Producer producer = producer(client);
        publish(producer, keyed("0", "foobar"));
        MockNode.eventually(() -> lookups(second) == 1);
        for (int round = 0; round < 5; round++) {
          publish(producer, keyed("1", "foobar"), keyed("2", "21"));
        }
        assertEquals(List.of("0", "12", "12", "12", "12", "12"), batches(first));
        assertEquals(List.of(1, 1), List.of(lookups(first), lookups(second)));
      }
    }
  }

  @Test
  void oneUrlNeedsNoLookup() throws IOException {
    try (MockNode node = node(routes("n1", BY_RANGES), MockNode::stored);
        SprawlClient client = SprawlClient.create(node.url())) {
      Producer producer = producer(client);
      publish(producer, keyed("0", "foobar"));
      publish(producer, keyed("1", "21"));
      assertEquals(0, lookups(node));
    }
  }
}
