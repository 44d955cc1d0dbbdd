package dev.sprawl.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** A way to settle messages. Consecutive equal settlements share a request. */
record Settlement(Kind kind, Duration delay, String error) {
  /** Returns a message for immediate redelivery, without counting an attempt. */
  static final Settlement RELEASE = new Settlement(Kind.RELEASE, null);
  /** The node keeps no more of the error in a nack. */
  private static final int MAX_ERROR_BYTES = 1024;

  enum Kind { ACK, DEAD_LETTER, NACK, RELEASE }

  Settlement(Kind kind, Duration delay) {
    this(kind, delay, null);
  }

  /** Returns this settlement with the error that a dead letter carries, or with none for null. */
  Settlement withError(String text) {
    if (text == null || text.isEmpty()) {
      return new Settlement(kind, delay);
    }
    // The encoder stops before a character that does not fit.
    CharBuffer characters = CharBuffer.wrap(text);
    UTF_8.newEncoder().encode(characters, ByteBuffer.allocate(MAX_ERROR_BYTES), true);
    return new Settlement(kind, delay, text.substring(0, characters.position()));
  }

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
    if (error != null) {
      body.put("error", error);
    }
    return body;
  }
}
