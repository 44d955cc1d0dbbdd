package dev.sprawl.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import tools.jackson.databind.JsonNode;

/**
 * Sends a producer's messages to the leaders of their partitions. Routes are only a hint, because
 * every node forwards messages, so a send never waits for a lookup.
 */
final class Router {
  private static final Duration CACHE_TIME = Duration.ofSeconds(30);
  private static final Duration LOOKUP_TIMEOUT = Duration.ofSeconds(5);
  private static final int MAX_TOPICS = 1000;

  /** The result of a lookup; {@code routes} is null if it failed. */
  private record Cached(TopicRoutes routes, Deadline expiry) {
    boolean expired() {
      return expiry.left() <= 0;
    }
  }

  private final Transport transport;

  // Guarded by this.
  private final Map<String, Cached> topics = new HashMap<>();
  private Future<?> lookup;
  private boolean closed;

  Router(Transport transport) {
    this.transport = transport;
  }

  /**
   * Divides messages by the index of their leader's URL, or {@link Transport#CURRENT_NODE}. It uses
   * one snapshot of the routes, so the messages of a topic and key stay in one part, in order.
   */
  Map<Integer, List<PendingMessage>> split(List<PendingMessage> messages) {
    if (transport.nodeCount() == 1) {
      return Map.of(Transport.CURRENT_NODE, messages);
    }
    Map<String, TopicRoutes> routes = snapshot(messages);
    Map<String, Integer> urls = transport.nodeIds().urls();
    int current = transport.currentNode();
    Map<Integer, List<PendingMessage>> parts = new LinkedHashMap<>();
    for (PendingMessage message : messages) {
      TopicRoutes topic = routes.get(message.topic);
      int url = topic == null ? current : urls.getOrDefault(topic.leader(message), current);
      int node = url == current ? Transport.CURRENT_NODE : url;
      parts.computeIfAbsent(node, _ -> new ArrayList<>()).add(message);
    }
    return parts;
  }

  /** Ends the running lookup, and starts no more. */
  synchronized void close() {
    closed = true;
    if (lookup != null) {
      lookup.cancel(true);
    }
  }

  /** Returns the routes of the messages' topics, and starts a lookup if one is due. */
  private synchronized Map<String, TopicRoutes> snapshot(List<PendingMessage> messages) {
    Map<String, TopicRoutes> routes = new HashMap<>();
    String due = null;
    for (PendingMessage message : messages) {
      if (routes.containsKey(message.topic)) {
        continue;
      }
      Cached cached = topics.get(message.topic);
      routes.put(message.topic, cached == null ? null : cached.routes());
      if (due == null && (cached == null || cached.expired())) {
        due = message.topic;
      }
    }
    if (due != null) {
      startLookup(due);
    }
    return routes;
  }

  private void startLookup(String topic) {
    boolean idle = lookup == null || lookup.isDone();
    if (idle && !closed && makeRoom(topic)) {
      lookup = Threads.POOL.submit(() -> refresh(topic));
    }
  }

  /** Returns whether the cache can hold a topic. */
  private boolean makeRoom(String topic) {
    if (topics.containsKey(topic) || topics.size() < MAX_TOPICS) {
      return true;
    }
    topics.values().removeIf(Cached::expired);
    return topics.size() < MAX_TOPICS;
  }

  /**
   * Asks the URLs whose node is unknown for a topic's routes. If none of them has the routes, it
   * asks the current URL, so that a node that stays down cannot prevent a refresh.
   */
  private void refresh(String topic) {
    TopicRoutes routes = null;
    List<Integer> unknown = transport.nodeIds().unknown();
    for (int url : unknown) {
      TopicRoutes answer = ask(url, topic);
      if (answer != null) {
        routes = answer;
      }
    }
    int current = transport.currentNode();
    if (routes == null && !unknown.contains(current)) {
      routes = ask(current, topic);
    }
    synchronized (this) {
      topics.put(topic, new Cached(routes, Deadline.after(CACHE_TIME)));
    }
  }

  /** Returns the routes that one URL reports, or null, and learns the node of that URL. */
  private TopicRoutes ask(int url, String topic) {
    if (Thread.currentThread().isInterrupted()) {
      return null;
    }
    Duration timeout = Collections.min(List.of(LOOKUP_TIMEOUT, transport.requestTimeout()));
    try {
      String path = "/topics/" + Transport.segment(topic) + "/routes";
      var response = transport.probe(url, Transport.Request.json("GET", path, null), timeout);
      if (response.problem() != null) {
        return null;
      }
      JsonNode document = Json.read(response.body());
      TopicRoutes routes = new TopicRoutes(document);
      transport.nodeIds().learn(url, document.path("node").asString(null));
      return routes;
    } catch (SprawlException | IllegalArgumentException e) {
      Threads.LOG.log(System.Logger.Level.DEBUG, "a lookup of routes failed", e);
      return null;
    }
  }
}
