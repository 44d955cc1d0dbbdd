package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.Headers;
import com.sun.net.httpserver.HttpServer;
import com.sun.net.httpserver.HttpsServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import tools.jackson.databind.JsonNode;

/** An HTTP server on loopback that records requests and answers them with a function. */
final class MockNode implements AutoCloseable {
  /** A received request. */
  record Call(String method, String path, Headers headers, byte[] body, long nanos) {
    String header(String name) {
      return headers.getFirst(name);
    }

    String authorization() {
      return header("Authorization");
    }

    JsonNode json() {
      return Json.read(body);
    }

    /** Decodes a publish request that has no delay, TTL or priority. */
    List<Item> items() {
      ByteBuffer in = ByteBuffer.wrap(body).order(ByteOrder.LITTLE_ENDIAN).position(2);
      List<Item> items = new ArrayList<>();
      for (int left = in.getInt(); left > 0; left--) {
        int flags = in.getShort();
        text(in);
        String id = text(in);
        String key = (flags & 4) == 0 ? null : text(in);
        Map<String, String> headers = new HashMap<>();
        for (int count = (flags & 16) == 0 ? 0 : in.getInt(); count > 0; count--) {
          headers.put(text(in), text(in));
        }
        items.add(new Item(id, key, headers, bytes(in)));
      }
      return items;
    }

    List<String> ids() {
      return items().stream().map(Item::id).toList();
    }
  }

  /** A published message. */
  record Item(String id, String key, Map<String, String> headers, byte[] payload) {}

  /** A response. Status 0 closes the connection instead. */
  record Reply(int status, byte[] body, Map<String, String> headers) {
    Reply header(String name, String value) {
      return new Reply(status, body, Map.of(name, value));
    }
  }

  static final Reply HANG_UP = new Reply(0, null, null);
  /** Stays bound without listening, so that no other server can get its port. */
  private static final Socket RESERVED = new Socket();

  final List<Call> calls = new CopyOnWriteArrayList<>();
  private final HttpServer server;
  private final ExecutorService threads = Executors.newCachedThreadPool();

  MockNode(Function<Call, Reply> handler) throws IOException {
    this(HttpServer.create(), handler);
  }

  MockNode(HttpServer server, Function<Call, Reply> handler) throws IOException {
    this.server = server;
    server.bind(new InetSocketAddress("127.0.0.1", 0), 0);
    server.setExecutor(threads);
    server.createContext("/", exchange -> {
      try (exchange) {
        Call call = new Call(exchange.getRequestMethod(), exchange.getRequestURI().getRawPath(),
            exchange.getRequestHeaders(),
            exchange.getRequestBody().readAllBytes(), System.nanoTime());
        calls.add(call);
        Reply reply = handler.apply(call);
        if (reply.status() != 0) {
          reply.headers().forEach(exchange.getResponseHeaders()::set);
          exchange.sendResponseHeaders(reply.status(), reply.body().length);
          exchange.getResponseBody().write(reply.body());
        }
      }
    });
    server.start();
  }

  /** Returns a node that has no routes, gives these replies, and then stores every message. */
  static MockNode storingAfter(Reply... replies) throws IOException {
    BlockingQueue<Reply> script = new LinkedBlockingQueue<>(List.of(replies));
    return new MockNode(call -> {
      if (call.path().endsWith("/routes")) {
        return problem(404, "no");
      }
      return Objects.requireNonNullElseGet(script.poll(), () -> stored(call));
    });
  }

  /** Returns a URL that refuses connections, like a node that has stopped. */
  static synchronized String stopped() throws IOException {
    if (!RESERVED.isBound()) {
      RESERVED.bind(new InetSocketAddress("127.0.0.1", 0));
    }
    return "http://127.0.0.1:" + RESERVED.getLocalPort();
  }

  String url() {
    String scheme = server instanceof HttpsServer ? "https" : "http";
    return scheme + "://127.0.0.1:" + server.getAddress().getPort();
  }

  List<Call> calls(String suffix) {
    return calls.stream().filter(call -> call.path().endsWith(suffix)).toList();
  }

  @Override
  public void close() {
    server.stop(0);
    threads.shutdownNow();
  }

  static Reply json(int status, Object body) {
    return new Reply(status, Json.write(body), Map.of());
  }

  static Reply problem(int status, String stored) {
    return json(status, Map.of("type", "urn:sprawl:problem:test", "detail", "x", "stored", stored));
  }

  static Reply stored(Call call) {
    int[] statuses = new int[call.items().size()];
    Arrays.fill(statuses, 200);
    return results(statuses);
  }

  /** Encodes publish results. A 504 is ambiguous, and a 429 asks to wait for a second. */
  static Reply results(int... statuses) {
    ByteBuffer out = start(2, statuses.length);
    for (int index = 0; index < statuses.length; index++) {
      int status = statuses[index];
      out.putShort((short) status).putShort((short) (status == 504 ? 1 : status == 429 ? 4 : 0));
      if (status == 200) {
        put(out.putInt(3).putLong(index), "id");
      } else {
        put(status == 429 ? out.putInt(1) : out, "urn:sprawl:problem:test", "Title", "detail");
      }
    }
    return finish(out);
  }

  /** Encodes a pull response whose ack tokens are the ids. An id with a "!" has priority 9. */
  static Reply pulled(List<Item> items) {
    ByteBuffer out = start(4, items.size()).putShort((short) 1).putLong(7);
    for (int offset = 0; offset < items.size(); offset++) {
      Item item = items.get(offset);
      out.putShort((short) (item.payload() == null ? 0x497 : 0xc97));
      put(out.putInt(0).putLong(offset).putLong(0), "t", item.id(), item.key());
      out.putInt(item.headers().size());
      item.headers().forEach((name, value) -> put(out, name, value));
      put(out.put((byte) (item.id().contains("!") ? 9 : 4)).putInt(1), item.id());
      if (item.payload() != null) {
        out.putInt(item.payload().length).put(item.payload());
      }
    }
    return finish(out);
  }

  static void eventually(BooleanSupplier condition) {
    while (!condition.getAsBoolean()) {
      Threads.sleep(10_000_000);
    }
  }

  private static ByteBuffer start(int kind, int count) {
    return ByteBuffer.allocate(1 << 16).order(ByteOrder.LITTLE_ENDIAN)
        .put((byte) 1).put((byte) kind).putInt(count);
  }

  private static Reply finish(ByteBuffer out) {
    return new Reply(200, Arrays.copyOf(out.array(), out.position()), Map.of());
  }

  private static void put(ByteBuffer out, String... texts) {
    for (String text : texts) {
      out.putInt(text.getBytes(UTF_8).length).put(text.getBytes(UTF_8));
    }
  }

  private static byte[] bytes(ByteBuffer in) {
    byte[] bytes = new byte[in.getInt()];
    in.get(bytes);
    return bytes;
  }

  private static String text(ByteBuffer in) {
    return new String(bytes(in), UTF_8);
  }
}
