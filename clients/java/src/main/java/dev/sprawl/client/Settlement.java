package dev.sprawl.client;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** A way to settle messages. Consecutive equal settlements share a request. */
record Settlement(Kind kind, Duration delay) {
  /** Returns a message for immediate redelivery, without counting an attempt. */
  static final Settlement RELEASE = new Settlement(Kind.RELEASE, null);

  enum Kind { ACK, DEAD_LETTER, NACK, RELEASE }

  String action() {
    return switch (kind) {
      case ACK -> "ack";
      case RELEASE -> "release";
      case NACK, DEAD_LETTER -> "nack";
    };
  }

  Map<String, Object> body(List<Message> messages) {
    Map<String, Object> body = new LinkedHashMap<>();
    body.put("tokens", messages.stream().map(Message::token).toList());
    if (kind == Kind.DEAD_LETTER) {
      body.put("dead_letter", true);
    }
    if (delay != null) {
      body.put("delay", Json.duration(delay));
    }
    return body;
  }
}
