package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ConnectException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.time.ZonedDateTime;
import java.time.format.DateTimeFormatter;
import java.time.format.DateTimeParseException;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiFunction;
import java.util.function.IntConsumer;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLHandshakeException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.MissingNode;

/** HTTP requests to a list of nodes, with failover. */
final class Transport {
  /** Stands for the node in use, in place of an index of the list. */
  static final int CURRENT_NODE = -1;
  private static final Duration MAX_CONNECT_TIME = Duration.ofSeconds(5);
  private static final long MAX_RETRY_AFTER_SECONDS = 86_400;
  private static final HttpResponse.BodyHandler<byte[]> LIMITED_BODY =
      HttpResponse.BodyHandlers.limiting(
          HttpResponse.BodyHandlers.ofByteArray(), ContentCoding.MAX_RESPONSE_BYTES);

  /** A request; {@code body} is null if there is none. */
  record Request(String method, String path, String contentType, String accept, ByteBuffer body,
      Map<String, String> headers) {
    Request(String method, String path, String contentType, String accept, ByteBuffer body) {
      this(method, path, contentType, accept, body, Map.of());
    }

    Request withHeader(String name, String value) {
      Map<String, String> extended = new HashMap<>(headers);
      extended.put(name, value);
      return new Request(method, path, contentType, accept, body, extended);
    }

    Request withBody(ByteBuffer value) {
      return new Request(method, path, contentType, accept, value, headers);
    }

    static Request json(String method, String path, Object body) {
      ByteBuffer encoded = body == null ? null : ByteBuffer.wrap(Json.write(body));
      return new Request(method, path, Json.MEDIA_TYPE, Json.MEDIA_TYPE, encoded);
    }
  }

  /** The result of one attempt; {@code problem} is null for a 2xx status. */
  record Response(int node, byte[] body, Duration retryAfter, Problem problem) {}

  private final List<String> nodes;
  private final NodeIds nodeIds;
  private final TokenSource tokens;
  private final Duration requestTimeout;
  private final Duration retryTimeout;
  private final ContentCoding coding;
  private final HttpClient.Builder httpBuilder;
  private final OutageLog outage = new OutageLog();
  private final AtomicInteger current = new AtomicInteger();
  private HttpClient http;

  Transport(List<String> nodes, TokenSource tokens, SSLContext tls, Duration requestTimeout,
      Duration retryTimeout, Compression compression) {
    this.nodes = nodes;
    nodeIds = new NodeIds(nodes.size());
    this.tokens = tokens;
    this.requestTimeout = requestTimeout;
    this.retryTimeout = retryTimeout;
    coding = new ContentCoding(compression);
    // A connect timeout proves that nothing was sent, so it must precede the request timeout.
    HttpClient.Builder builder = HttpClient.newBuilder()
        .executor(Threads.POOL)
        .version(HttpClient.Version.HTTP_1_1)
        .followRedirects(HttpClient.Redirect.NEVER)
        .connectTimeout(Collections.min(List.of(MAX_CONNECT_TIME, requestTimeout.dividedBy(2))));
    httpBuilder = tls == null ? builder : builder.sslContext(tls);
    http = httpBuilder.build();
  }

  static String segment(String name) {
    if (name.isEmpty()) {
      throw new IllegalArgumentException("a name must not be empty");
    }
    return URLEncoder.encode(name, UTF_8).replace("+", "%20").replace("%7E", "~");
  }

  Duration requestTimeout() {
    return requestTimeout;
  }

  OutageLog outage() {
    return outage;
  }

  int nodeCount() {
    return nodes.size();
  }

  int currentNode() {
    return current.get();
  }

  NodeIds nodeIds() {
    return nodeIds;
  }

  /** Closes the connections once their requests have ended. A later request opens new ones. */
  synchronized void disconnect() {
    if (http != null) {
      http.shutdown();
      http = null;
    }
  }

  /** Sends an idempotent JSON request, with retries. */
  JsonNode call(String method, String path, Object body) {
    return call(Request.json(method, path, body));
  }

  JsonNode call(Request request) {
    return call(request, requestTimeout, retryTimeout);
  }

  /** Retries for {@code retryFor}, and beyond that until every node has failed once. */
  JsonNode call(Request request, Duration timeout, Duration retryFor) {
    long deadline = System.nanoTime() + retryFor.toNanos();
    Backoff backoff = new Backoff();
    boolean ambiguous = false;
    for (int attempts = 1; ; attempts++) {
      Response response = attempt(request, timeout);
      Problem problem = response.problem();
      outage.record(problem);
      if (problem == null) {
        JsonNode document = Json.read(response.body());
        if (!document.isObject()) {
          throw new SprawlException("the response is not a JSON object", null);
        }
        return document;
      }
      if (ambiguous && problem.status() == Problem.NOT_FOUND && "DELETE".equals(request.method())) {
        return MissingNode.getInstance();
      }
      ambiguous |= !problem.refused();
      long delay = backoff.nextNanos(problem.retryAfter());
      boolean retry = delay < deadline - System.nanoTime();
      boolean untriedNode = problem.nodeFailed() && attempts < nodes.size();
      if (!problem.retriable() || !retry && !untriedNode) {
        throw problem.toException();
      }
      Threads.sleep(retry ? delay : 0);
    }
  }

  /**
   * Sends a request to the current node, and moves to the next node if that one fails. Repeats it
   * only if a token or a certificate is rejected, which has no effect on the node. A 2xx response
   * that cannot be decompressed throws {@link SprawlException}.
   */
  Response attempt(Request request, Duration timeout) {
    return attempt(CURRENT_NODE, request, timeout);
  }

  /** Like {@link #attempt(Request, Duration)}, for a given node. */
  Response attempt(int node, Request request, Duration timeout) {
    return authorize(request, timeout, (encoded, token) -> send(node, encoded, token, timeout));
  }

  /** Makes an attempt whose failure neither moves the current node nor leads to another one. */
  Response probe(int node, Request request, Duration timeout) {
    return authorize(request, timeout,
        (encoded, token) -> exchange(node, build(node, encoded, token), timeout, nodeIds::forget));
  }

  /** Sends a request with the token, and again with a new token if that one is rejected. */
  private Response authorize(
      Request request, Duration timeout, BiFunction<Request, String, Response> send) {
    try {
      String token = tokens.get(null).get(timeout.toNanos(), TimeUnit.NANOSECONDS);
      Request encoded = coding.encode(request);
      Response response = send.apply(encoded, token);
      if (response.problem() == null || response.problem().status() != Problem.UNAUTHORIZED) {
        return response;
      }
      String fresh = tokens.get(token).get(timeout.toNanos(), TimeUnit.NANOSECONDS);
      return Objects.equals(fresh, token) ? response : send.apply(encoded, fresh);
    } catch (ExecutionException | TimeoutException e) {
      Throwable cause = Objects.requireNonNullElse(e.getCause(), e);
      return new Response(current.get(), null, Duration.ZERO,
          Problem.local("the token provider failed: " + cause, true, cause));
    } catch (InterruptedException e) {
      throw Threads.interrupted(e);
    }
  }

  /** Skips the nodes with a certificate error, and returns such an error only if all have one. */
  private Response send(int target, Request request, String token, Duration timeout) {
    int first = target == CURRENT_NODE ? current.get() : target;
    for (int tried = 1; ; tried++) {
      int node = (first + tried - 1) % nodes.size();
      Response response = exchange(node, build(node, request, token), timeout, this::failOver);
      Problem problem = response.problem();
      if (tried == nodes.size() || problem == null || !Problem.untrusted(problem.cause())) {
        return response;
      }
    }
  }

  private Response exchange(
      int node, HttpRequest request, Duration timeout, IntConsumer onNodeFailure) {
    // HttpRequest's own timeout does not cover the response body, and sendAsync completes on the
    // common pool, whose threads may all be waiting for this request.
    HttpClient client = http();
    var pending = Threads.POOL.submit(() -> client.send(request, LIMITED_BODY));
    Response response;
    try {
      response = interpret(node, pending.get(timeout.toNanos(), TimeUnit.NANOSECONDS));
    } catch (SprawlException e) {
      onNodeFailure.accept(node);
      throw e;
    } catch (ExecutionException e) {
      response = unanswered(node, e.getCause());
    } catch (TimeoutException e) {
      pending.cancel(true);
      response = unanswered(node, new HttpTimeoutException(timeout.toMillis() + " ms passed"));
    } catch (InterruptedException e) {
      pending.cancel(true);
      throw Threads.interrupted(e);
    }
    if (response.problem() != null && response.problem().nodeFailed()) {
      onNodeFailure.accept(node);
    }
    return response;
  }

  /** Stops the routing to a node, and moves past it if it is still the current one. */
  void failOver(int node) {
    nodeIds.forget(node);
    current.compareAndSet(node, (node + 1) % nodes.size());
  }

  private synchronized HttpClient http() {
    if (http == null) {
      http = httpBuilder.build();
    }
    return http;
  }

  private HttpRequest build(int node, Request request, String token) {
    HttpRequest.Builder builder = HttpRequest.newBuilder(
        URI.create(nodes.get(node) + request.path())).header("Accept", request.accept());
    request.headers().forEach(builder::header);
    if (token != null) {
      builder.header("Authorization", "Bearer " + token);
    }
    if (request.body() == null) {
      return builder.method(request.method(), HttpRequest.BodyPublishers.noBody()).build();
    }
    return builder.header("Content-Type", request.contentType())
        .method(request.method(), new BodySlices(request.body())).build();
  }

  private Response unanswered(int node, Throwable cause) {
    // In TLS 1.3, a node rejects a client certificate after the connect, but reads no request.
    boolean untrusted = Problem.untrusted(cause);
    boolean neverSent = untrusted || cause instanceof ConnectException
        || cause instanceof HttpConnectTimeoutException
        || cause instanceof SSLHandshakeException;
    String detail = (untrusted ? "certificate error at " : "no response from ")
        + nodes.get(node) + ": " + cause;
    return new Response(node, null, Duration.ZERO, Problem.local(detail, neverSent, cause));
  }

  private Response interpret(int node, HttpResponse<byte[]> response) {
    int status = response.statusCode();
    long wait = response.headers().firstValue("Retry-After").map(Transport::seconds).orElse(0L);
    byte[] content;
    try {
      content = coding.decode(response.headers(), response.body());
    } catch (SprawlException e) {
      if (status / 100 == 2) {
        throw e;
      }
      // The status still calls for a retry or a new token, but the unread body may have said that
      // the request had an effect.
      Problem problem = new Problem(status, "", e.detail(), false, retryAfter(wait), e);
      return new Response(node, null, problem.retryAfter(), problem);
    }
    if (status / 100 == 2) {
      return new Response(node, content, retryAfter(wait), null);
    }
    JsonNode document = Json.read(content);
    Duration retryAfter = retryAfter(Math.max(wait, document.path("retry_after").asLong(0)));
    String type = document.path("type").asString("");
    // A node omits `stored` when it rejects a request before it reads the messages.
    boolean refused = document.hasNonNull("stored")
        ? "no".equals(document.get("stored").asString(""))
        : status == Problem.TOO_LARGE || status / 100 == 4 && type.startsWith("urn:sprawl:");
    String detail = document.path("detail").asString("the response is not a problem document");
    return new Response(
        node, null, retryAfter, new Problem(status, type, detail, refused, retryAfter, null));
  }

  private static Duration retryAfter(long seconds) {
    return Duration.ofSeconds(Math.clamp(seconds, 0, MAX_RETRY_AFTER_SECONDS));
  }

  private static long seconds(String header) {
    if (header.matches("[0-9]{1,18}")) {
      return Long.parseLong(header);
    }
    try {
      var time = ZonedDateTime.parse(header, DateTimeFormatter.RFC_1123_DATE_TIME);
      return Duration.between(Instant.now(), time).toSeconds() + 1;
    } catch (DateTimeParseException e) {
      return 0;
    }
  }
}
