package dev.sprawl.client;

import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;

/** Immutable changes to a subscription or group. Each method returns a copy with one more. */
public final class SubscriptionSettings {
  private static final Set<String> NAMES =
      Set.of("ack_wait", "max_deliver", "backoff", "expires", "filter");

  private final Map<String, Object> fields;

  private SubscriptionSettings(Map<String, Object> fields) {
    this.fields = new LinkedHashMap<>(fields);
  }

  /** Returns settings that name nothing. */
  public static SubscriptionSettings empty() {
    return new SubscriptionSettings(Map.of());
  }

  /** Sets the length of a lease. */
  public SubscriptionSettings ackWait(Duration value) {
    return with("ack_wait", Json.duration(value));
  }

  /** Sets the number of deliveries after which a message is dead-lettered. */
  public SubscriptionSettings maxDeliver(int value) {
    return with("max_deliver", value);
  }

  /** Sets the delays before the second delivery, the third, and so on; none removes them. */
  public SubscriptionSettings backoff(Duration... delays) {
    return with("backoff",
        delays.length == 0 ? null : Arrays.stream(delays).map(Json::duration).toList());
  }

  /** Sets the idle time after which the node deletes the subscription; null means never. */
  public SubscriptionSettings expires(Duration idle) {
    return with("expires", Json.duration(idle));
  }

  /** Replaces the filter, in the form of the HTTP API; null removes it. */
  public SubscriptionSettings filter(Map<String, ?> filter) {
    return with("filter", filter);
  }

  /** Returns the settings among the fields of a subscribe request. */
  static SubscriptionSettings namedIn(Map<String, Object> request) {
    SubscriptionSettings named = new SubscriptionSettings(request);
    named.fields.keySet().retainAll(NAMES);
    return named;
  }

  Map<String, Object> fields() {
    return fields;
  }

  private SubscriptionSettings with(String name, Object value) {
    SubscriptionSettings copy = new SubscriptionSettings(fields);
    copy.fields.put(name, value);
    return copy;
  }
}
