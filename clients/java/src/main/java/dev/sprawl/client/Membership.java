package dev.sprawl.client;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;
import tools.jackson.databind.JsonNode;

/** A consumer's subscription, or its membership of a group. */
final class Membership {
  /** The result of one join. The session timeout is null for a plain subscription. */
  record Session(String id, Duration sessionTimeout) {}

  private final Transport transport;
  private final Map<String, Object> request;
  private final Inbox inbox;
  private final AtomicReference<Session> session = new AtomicReference<>();
  private volatile String joinedId;
  private volatile Duration ackWait;
  private volatile boolean hasBackoff;

  Membership(Transport transport, Map<String, Object> request, Inbox inbox) {
    this.transport = transport;
    this.request = new LinkedHashMap<>(request);
    this.inbox = inbox;
    if (isGroup()) {
      // A retried join then replaces the member whose response was lost.
      this.request.putIfAbsent("instance_id", "java-" + UUID.randomUUID());
    }
  }

  static String path(String id) {
    return "/subscriptions/" + Transport.segment(id);
  }

  boolean isGroup() {
    return request.containsKey("group");
  }

  /** Returns the id of the subscription or the group. */
  String name() {
    return String.valueOf(request.get(isGroup() ? "group" : "id"));
  }

  Duration ackWait() {
    return ackWait;
  }

  boolean hasBackoff() {
    return hasBackoff;
  }

  void update(SubscriptionSettings settings) {
    adopt(transport.call("PATCH", path(name()), settings.fields()));
  }

  /** Applies the requested settings to the subscription or group, if it exists. */
  void updateExisting() {
    SubscriptionSettings named = SubscriptionSettings.namedIn(request);
    try {
      if (!named.fields().isEmpty()) {
        update(named);
      }
    } catch (SprawlException e) {
      if (e.status() != Problem.NOT_FOUND) {
        throw e;
      }
    }
  }

  /** Returns the session, or null while the membership is lost. */
  Session current() {
    return session.get();
  }

  Session join() {
    JsonNode joined = transport.call("POST", "/subscribe", request);
    String id = joined.path("id").asString("");
    joinedId = id;
    if (!joined.path("ignored").isEmpty()) {
      Threads.LOG.log(System.Logger.Level.WARNING, "the existing group " + name() + " ignored "
          + joined.get("ignored") + "; set updateExisting to apply them");
    }
    // An existing group or subscription keeps its own ack_wait, whatever was requested.
    adopt(transport.call("GET", path(id), null));
    Session started = new Session(id, Json.duration(joined.path("session_timeout")));
    session.set(started);
    return started;
  }

  /** Returns whether a status means that a membership has ended, and if so, records that. */
  boolean checkLost(String id, int status) {
    if (!isGroup() || status != Problem.NOT_FOUND) {
      return false;
    }
    session.updateAndGet(known -> known != null && known.id().equals(id) ? null : known);
    inbox.revoke(id);
    return true;
  }

  /** Leaves the group. A failure is only logged, because the session then expires. */
  void leave() {
    if (!isGroup() || joinedId == null) {
      return;
    }
    try {
      transport.call("DELETE", path(joinedId), null);
    } catch (SprawlException e) {
      if (e.status() != Problem.NOT_FOUND) {
        Threads.LOG.log(System.Logger.Level.WARNING, "cannot leave the group: " + e.getMessage());
      }
    }
  }

  private void adopt(JsonNode description) {
    Duration wait = Json.duration(description.path("ack_wait"));
    if (wait == null) {
      throw new SprawlException("the subscription's description has no ack_wait", null);
    }
    ackWait = wait;
    hasBackoff = !description.path("backoff").isEmpty();
  }
}
