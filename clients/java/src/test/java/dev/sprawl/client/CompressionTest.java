package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.management.ThreadMXBean;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletionException;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.zip.Deflater;
import java.util.zip.DeflaterOutputStream;
import java.util.zip.GZIPInputStream;
import java.util.zip.GZIPOutputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class CompressionTest {
  private static final MockNode.Reply EMPTY = MockNode.json(200, Map.of());
  private static final byte[] REFUSAL = MockNode.problem(403, "no").body();
  private static final byte[] TEXT = IntStream.range(0, 5000).mapToObj(i -> "order " + i)
      .collect(Collectors.joining()).getBytes(UTF_8);

  @Test
  void nothingChangesByDefault() throws IOException {
    try (MockNode node = MockNode.storingAfter(); var client = SprawlClient.create(node.url())) {
      client.producer().build().send("t", TEXT).join();
      MockNode.Call call = node.calls.getFirst();
      assertNull(call.header("Accept-Encoding"));
      assertNull(call.header("Content-Encoding"));
      assertArrayEquals(TEXT, call.items().getFirst().payload());
    }
  }

  @Test
  void bodyIsCompressedAtLevelOneFromTheThreshold() throws IOException {
    for (byte[] body : List.of(Arrays.copyOf(TEXT, 1024), TEXT)) {
      MockNode.Call call = sent(body);
      assertEquals("gzip", call.header("Content-Encoding"));
      assertArrayEquals(body, gunzip(call.body()));
      var expected = new ByteArrayOutputStream();
      try (var level = new Deflater(1, true); var out = new DeflaterOutputStream(expected, level)) {
        out.write(body);
      }
      // gzip adds a header of 10 bytes and a trailer of 8.
      assertArrayEquals(
          expected.toByteArray(), Arrays.copyOfRange(call.body(), 10, call.body().length - 8));
    }
  }

  @Test
  void smallOrIncompressibleBodyIsSentUnchanged() throws IOException {
    byte[] noise = new byte[4096];
    new Random(1).nextBytes(noise);
    for (byte[] body : List.of(Arrays.copyOf(TEXT, 1023), noise)) {
      MockNode.Call call = sent(body);
      assertNull(call.header("Content-Encoding"));
      assertArrayEquals(body, call.body());
    }
  }

  @Test
  void publishAndItsResultsAreCompressed() throws IOException {
    MockNode.Reply results = encoded(200, "gzip", gzip(MockNode.results(200).body()));
    try (MockNode node = new MockNode(call -> results);
        var client = client(node, Compression.GZIP)) {
      assertEquals(3, client.producer().build().send("t", TEXT).join().partition());
      byte[] batch = gunzip(node.calls.getFirst().body());
      assertArrayEquals(TEXT, Arrays.copyOfRange(batch, batch.length - TEXT.length, batch.length));
    }
  }

  @Test
  void responsesAreDecompressed() throws IOException {
    byte[] start = "{\"topics\":[".getBytes(UTF_8);
    byte[] end = "{\"name\":\"t\"}]}".getBytes(UTF_8);
    for (MockNode.Reply reply : List.of(encoded(200, "gzip", gzip(concat(start, end))),
        encoded(200, "GZip", concat(gzip(start), gzip(end))),
        encoded(200, "identity", concat(start, end)))) {
      try (MockNode node = new MockNode(call -> reply);
          var client = client(node, Compression.GZIP)) {
        assertEquals("t", client.topics().list().getFirst().name());
        assertEquals("gzip", node.calls.getFirst().header("Accept-Encoding"));
      }
    }
    try (MockNode node = MockNode.storingAfter(encoded(403, "gzip", gzip(REFUSAL)))) {
      var error = publishFailure(NotStoredException.class, node, Compression.GZIP);
      assertEquals("urn:sprawl:problem:test", error.type());
    }
  }

  @Test
  void undecodableResponseLeavesThePublishUnknown() throws IOException {
    byte[] good = gzip(REFUSAL);
    byte[] badChecksum = good.clone();
    badChecksum[good.length - 8] ^= 1;
    for (int status : List.of(200, 400, 413)) {
      for (byte[] body : List.of(REFUSAL, new byte[0], Arrays.copyOf(good, good.length - 1),
          badChecksum, concat(good, "more".getBytes(UTF_8)))) {
        assertMalformed(Compression.GZIP, encoded(status, "gzip", body), "cannot decompress");
      }
      assertMalformed(Compression.GZIP, encoded(status, "zstd", REFUSAL), "not requested");
      assertMalformed(Compression.GZIP, encoded(status, "gzip, gzip", gzip(good)), "not requested");
      assertMalformed(Compression.NONE, encoded(status, "gzip", good), "not requested");
    }
  }

  @Test
  void outageWithAnUndecodableBodyIsRetried() throws IOException {
    try (MockNode node = MockNode.storingAfter(encoded(503, "br", TEXT), EMPTY);
        var client = client(node, Compression.NONE)) {
      assertEquals(List.of(), client.topics().list());
    }
  }

  @Test
  void sizeLimitAppliesToTheDecompressedResponse() throws IOException {
    byte[] content = new byte[1 << 20];
    byte[] member = gzip(content);
    assertArrayEquals(content, ContentCoding.decompress(member, content.length));
    assertThrows(IOException.class, () -> ContentCoding.decompress(member, content.length - 1));

    byte[] atLimit = concat(Collections.nCopies(256, member).toArray(byte[][]::new));
    MockNode.Reply reply = encoded(200, "gzip", concat(atLimit, gzip(new byte[1])));
    try (MockNode node = new MockNode(call -> reply); var client = client(node, Compression.GZIP)) {
      var threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
      long before = threads.getCurrentThreadAllocatedBytes();
      var error = assertThrows(SprawlException.class, client.topics()::list);
      assertTrue(error.detail().contains("more than 268435456 bytes"), error.detail());
      assertTrue(threads.getCurrentThreadAllocatedBytes() - before < 32 << 20);
    }
  }

  @Test
  void unsupportedCodingIsAPermanentError() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.problem(415, "no"))) {
      assertEquals(415, publishFailure(NotStoredException.class, node, Compression.GZIP).status());
      assertEquals(List.of("gzip"),
          node.calls.stream().map(call -> call.header("Content-Encoding")).toList());
    }
  }

  @Test
  void nullCompressionIsRejected() throws IOException {
    var builder = SprawlClient.builder(List.of(MockNode.stopped()));
    assertThrows(NullPointerException.class, () -> builder.compression(null));
  }

  /** Sends a body with the gzip option, and returns what the node received. */
  private static MockNode.Call sent(byte[] body) throws IOException {
    try (MockNode node = new MockNode(call -> EMPTY); var client = client(node, Compression.GZIP)) {
      // A producer's reused buffer is larger than its content.
      ByteBuffer buffer = ByteBuffer.allocate(body.length + 5000).put(body).flip();
      var request = new Transport.Request("PUT", "/", Json.MEDIA_TYPE, Json.MEDIA_TYPE, buffer);
      client.transport().call(request.withHeader("If-None-Match", "*"));
      assertEquals(body.length, buffer.remaining());
      MockNode.Call call = node.calls.getFirst();
      assertEquals("gzip", call.header("Accept-Encoding"));
      assertEquals("*", call.header("If-None-Match"));
      return call;
    }
  }

  private static void assertMalformed(Compression compression, MockNode.Reply reply, String detail)
      throws IOException {
    try (MockNode node = MockNode.storingAfter(reply, reply, MockNode.problem(403, "no"));
        var client = client(node, compression)) {
      var error = assertThrows(SprawlException.class, client.topics()::list);
      assertTrue(error.detail().contains(detail), error.detail());
      publishFailure(OutcomeUnknownException.class, node, compression);
    }
  }

  private static <T> T publishFailure(Class<T> type, MockNode node, Compression compression) {
    SprawlClient client = client(node, compression);
    var result = client.producer().linger(Duration.ZERO).build().send("t", TEXT);
    Throwable error = assertThrows(CompletionException.class, result::join).getCause();
    assertThrows(PublishException.class, client::close);
    return assertInstanceOf(type, error);
  }

  private static SprawlClient client(MockNode node, Compression compression) {
    return SprawlClient.builder(List.of(node.url())).compression(compression).build();
  }

  private static MockNode.Reply encoded(int status, String coding, byte[] body) {
    return new MockNode.Reply(status, body, Map.of("Content-Encoding", coding));
  }

  private static byte[] gzip(byte[] content) throws IOException {
    var compressed = new ByteArrayOutputStream();
    try (var out = new GZIPOutputStream(compressed)) {
      out.write(content);
    }
    return compressed.toByteArray();
  }

  private static byte[] gunzip(byte[] body) throws IOException {
    try (var in = new GZIPInputStream(new ByteArrayInputStream(body))) {
      return in.readAllBytes();
    }
  }

  private static byte[] concat(byte[]... parts) {
    var out = new ByteArrayOutputStream();
    Arrays.stream(parts).forEach(out::writeBytes);
    return out.toByteArray();
  }
}
