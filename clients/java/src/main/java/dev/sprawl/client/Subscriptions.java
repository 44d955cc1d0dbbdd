package dev.sprawl.client;

import java.util.Map;

/** Changes to existing subscriptions and groups. Failures throw {@link SprawlException}. */
public final class Subscriptions {
  private final Transport transport;

  Subscriptions(Transport transport) {
    this.transport = transport;
  }

  /** Changes only the given settings. */
  public void update(String id, SubscriptionSettings settings) {
    transport.call("PATCH", Membership.path(id), settings.fields());
  }

  /** Restarts the delivery of every topic at a position. */
  public void seek(String id, StartPosition to) {
    post(id, Map.of("to", to.json));
  }

  /** Restarts the delivery of one topic at a position. */
  public void seek(String id, StartPosition to, String topic) {
    post(id, Map.of("to", to.json, "topic", topic));
  }

  /** Restarts the delivery of one partition at a position. */
  public void seek(String id, StartPosition to, String topic, int partition) {
    post(id, Map.of("to", to.json, "topic", topic, "partition", partition));
  }

  private void post(String id, Map<String, Object> seek) {
    transport.call("POST", Membership.path(id) + "/seek", seek);
  }
}
