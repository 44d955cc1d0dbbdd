package dev.sprawl.client;

import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import tools.jackson.databind.JsonNode;

/** Extends leases and sends heartbeats, until its thread is interrupted. */
final class LeaseKeeper implements Runnable {
  private static final Duration MAX_TICK = Duration.ofSeconds(1);
  private static final Duration MIN_TIMEOUT = Duration.ofSeconds(1);

  private final Transport transport;
  private final Membership membership;
  private final Inbox inbox;
  private long heartbeatAt = System.nanoTime();

  LeaseKeeper(Transport transport, Membership membership, Inbox inbox) {
    this.transport = transport;
    this.membership = membership;
    this.inbox = inbox;
  }

  @Override
  public void run() {
    long tick = MAX_TICK.toNanos();
    try {
      while (true) {
        Membership.Session session = membership.current();
        if (session != null) {
          tick = Math.min(MAX_TICK.toNanos(), shortestDeadline(session).toNanos() / 6);
          maintain(session);
        }
        TimeUnit.NANOSECONDS.sleep(Math.max(1, tick));
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private void maintain(Membership.Session session) {
    long now = System.nanoTime();
    Duration ackWait = membership.ackWait();
    try {
      List<Message> due = inbox.dueForRenewal(ackWait.toNanos() / 3);
      if (!due.isEmpty()) {
        JsonNode result = post(session, "extend", Map.of("by", Json.duration(ackWait),
            "tokens", due.stream().map(Message::token).toList()));
        inbox.renewed(due, now, Set.copyOf(Json.list(result.path("expired"), JsonNode::asString)));
        heartbeatAt = now;
      } else if (session.sessionTimeout() != null
          && now - heartbeatAt >= session.sessionTimeout().toNanos() / 3) {
        post(session, "heartbeat", null);
        heartbeatAt = now;
      }
    } catch (SprawlException e) {
      if (!membership.checkLost(session.id(), e.status())) {
        Threads.LOG.log(System.Logger.Level.DEBUG, "retrying a renewal: " + e.getMessage());
      }
    }
  }

  /** Sends a request with a timeout that leaves time to try another node before the deadline. */
  private JsonNode post(Membership.Session session, String action, Object body) {
    Duration timeout =
        Collections.max(List.of(MIN_TIMEOUT, shortestDeadline(session).dividedBy(4)));
    return transport.call(
        Transport.Request.json("POST", Membership.path(session.id()) + "/" + action, body),
        Collections.min(List.of(timeout, transport.requestTimeout())), timeout);
  }

  private Duration shortestDeadline(Membership.Session session) {
    Duration ackWait = membership.ackWait();
    return session.sessionTimeout() == null
        ? ackWait : Collections.min(List.of(ackWait, session.sessionTimeout()));
  }
}
