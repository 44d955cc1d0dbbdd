package dev.sprawl.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class WriterLaneTest {
  private static Producer.Builder producer(MockNode node) {
    return SprawlClient.create(node.url()).producer().maxInFlight(1).linger(Duration.ofSeconds(50));
  }

  /** Returns the header of each request, without the name, which must be the prefix of the ids. */
  private static List<String> headers(MockNode node) {
    String id = node.calls.getFirst().ids().getFirst();
    String name = id.substring(0, id.indexOf('-'));
    return node.calls.stream().map(call -> call.header("Sprawl-Writer"))
        .map(header -> header == null ? "none" : header.replace(name + "/", "")).toList();
  }

  @Test
  void batchKeepsItsNumberOverRetriesAndHalving() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.HANG_UP, MockNode.problem(413, "no"));
        Producer producer = producer(node).build()) {
      producer.send("t", "a");
      producer.send("t", "b");
      producer.flush();
      producer.send("t", "c");
      producer.flush();
      assertEquals(List.of("1/1", "1/1", "1/1", "1/1", "1/2"), headers(node));
    }
  }

  @Test
  void laterMessagesNeverJoinARetry() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.results(200, 503));
        Producer producer = producer(node).batchMessages(2).build()) {
      producer.send("t", "a").thenRun(() -> producer.send("t", "c"));
      producer.send("t", "b").join();
      producer.flush();
      assertEquals(List.of("1/1", "1/1", "1/2"), headers(node));
      assertEquals(List.of(2, 1, 1), node.calls.stream().map(call -> call.ids().size()).toList());
    }
  }

  @Test
  void onlyAnUnknownOutcomeEndsTheLaneAndItsResendHasNoHeader() throws IOException {
    MockNode.Reply denied = MockNode.problem(403, "no");
    try (MockNode node = MockNode.storingAfter(denied, MockNode.results(504), denied);
        Producer producer = producer(node).build()) {
      producer.send("t", "refused");
      assertThrows(NotStoredException.class, producer::flush);
      producer.send("t", "lost");
      var lost = assertThrows(OutcomeUnknownException.class, producer::flush);
      for (String id : List.of("mine", lost.messageId(), "other")) {
        producer.send("t", "generated");
        producer.send(OutgoingMessage.of("t", "supplied").id(id));
        producer.flush();
      }
      assertEquals(List.of("1/1", "1/2", "1/2", "2/1", "none", "2/3"), headers(node));
    }
  }
}
