package dev.sprawl.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsParameters;
import com.sun.net.httpserver.HttpsServer;
import java.io.IOException;
import java.lang.ref.WeakReference;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(60)
class ClientTest {
  private static final MockNode.Reply EMPTY = MockNode.json(200, Map.of());

  @Test
  void failsOverAfterATimeout() throws IOException {
    try (MockNode slow = new MockNode(call -> {
      Threads.sleep(Long.MAX_VALUE);
      return EMPTY;
    }); MockNode good = new MockNode(call -> EMPTY)) {
      SprawlClient.builder(List.of(slow.url(), good.url())).token("abc")
          .requestTimeout(Duration.ofSeconds(1)).build()
          .topics().update("a/b", TopicSettings.empty().retention(null));
      MockNode.Call call = good.calls.get(0);
      assertEquals(List.of("PATCH", "/topics/a%2Fb", "Bearer abc", "{\"retention\":null}"),
          List.of(call.method(), call.path(), call.authorization(), call.json().toString()));
    }
  }

  @Test
  void followsNoRedirect() throws IOException {
    try (MockNode node = new MockNode(call -> MockNode.json(307, "").header("Location", "/x"))) {
      Topics topics = SprawlClient.create(node.url()).topics();
      assertEquals(307, assertThrows(SprawlException.class, topics::list).status());
      assertEquals(1, node.calls.size());
    }
  }

  @Test
  void deleteOfAMissingTopicFailsUnlessAnEarlierAttemptMayHaveSucceeded() throws IOException {
    MockNode.Reply absent = MockNode.problem(404, "no");
    try (MockNode node = MockNode.storingAfter(MockNode.problem(504, "unknown"), absent, absent)) {
      Topics topics = SprawlClient.create(node.url()).topics();
      topics.delete("t");
      assertEquals(404, assertThrows(SprawlException.class, () -> topics.delete("t")).status());
    }
  }

  @Test
  void createUpdatesAnExistingTopic() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.problem(412, "no"), EMPTY)) {
      SprawlClient.create(node.url()).topics().create("t", TopicSettings.empty());
      assertEquals(List.of("PUT", "PATCH"),
          node.calls.stream().map(MockNode.Call::method).toList());
    }
  }

  @Test
  void providedTokenIsRetriedReplacedAndCached() throws IOException {
    try (MockNode node = MockNode.storingAfter(MockNode.problem(401, "no"), EMPTY, EMPTY)) {
      var tokens = List.of("not valid", "old", "new\n").iterator();
      var client = SprawlClient.builder(List.of(node.url())).tokenProvider(tokens::next).build();
      client.topics().list();
      client.topics().list();
      assertEquals(List.of("Bearer old", "Bearer new", "Bearer new"),
          node.calls.stream().map(MockNode.Call::authorization).toList());
    }
  }

  @Test
  void droppedProducerIsCollectedOnceIdle() throws IOException {
    try (MockNode node = MockNode.storingAfter(); var client = SprawlClient.create(node.url())) {
      Producer producer = client.producer().build();
      producer.send("t", "x").join();
      var reference = new WeakReference<>(producer);
      producer = null;
      // A thread that the producer had left would keep it reachable.
      MockNode.eventually(() -> {
        System.gc();
        return reference.get() == null;
      });
    }
  }

  @Test
  void invalidOptionsAreRejectedWithoutQuotingSecrets() {
    List<Runnable> invalid = List.of(SprawlClient::create,
        () -> SprawlClient.create("127.0.0.1:1"),
        () -> SprawlClient.create("http://user:secret@127.0.0.1:1"),
        () -> SprawlClient.builder(List.of("http://127.0.0.1:1")).token("secret\n"),
        () -> SprawlClient.create("http://127.0.0.1:1").producer()
            .deliveryTimeout(Duration.ofSeconds(101)));
    for (Runnable build : invalid) {
      var error = assertThrows(IllegalArgumentException.class, build::run);
      assertFalse(error.getMessage().contains("secret"));
    }
  }

  @Test
  void mutualTlsUsesPemFiles(@TempDir Path folder) throws Exception {
    Path certificate = folder.resolve("cert.pem");
    Path key = folder.resolve("key.pem");
    String command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "
        + "-subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";
    assertEquals(0,
        new ProcessBuilder(command.split(" ")).directory(folder.toFile()).start().waitFor());
    HttpsServer server = HttpsServer.create();
    server.setHttpsConfigurator(new HttpsConfigurator(Tls.context(certificate, certificate, key)) {
      @Override
      public void configure(HttpsParameters parameters) {
        var tls = getSSLContext().getDefaultSSLParameters();
        tls.setNeedClientAuth(true);
        parameters.setSSLParameters(tls);
      }
    });
    try (MockNode node = new MockNode(server, call -> EMPTY)) {
      var builder = SprawlClient.builder(List.of(node.url())).retryTimeout(Duration.ZERO);
      assertThrows(SprawlException.class, builder.build().topics()::list);
      assertThrows(SprawlException.class, builder.caFile(certificate).build().topics()::list);
      assertEquals(List.of(), builder.clientCertificate(certificate, key).build().topics().list());
    }
  }
}
