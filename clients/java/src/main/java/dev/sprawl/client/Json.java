package dev.sprawl.client;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.node.MissingNode;

/** JSON helpers. */
final class Json {
  static final String MEDIA_TYPE = "application/json";
  private static final ObjectMapper MAPPER = new ObjectMapper();

  private Json() {}

  static byte[] write(Object value) {
    try {
      return MAPPER.writeValueAsBytes(value);
    } catch (JacksonException e) {
      throw new IllegalArgumentException("a value cannot be written as JSON", e);
    }
  }

  /** Returns a missing node for invalid input, because parser errors quote that input. */
  static JsonNode read(byte[] body) {
    try {
      return MAPPER.readTree(body);
    } catch (JacksonException e) {
      return MissingNode.getInstance();
    }
  }

  static String duration(Duration value) {
    return value == null ? null : Checks.duration("duration", value).toMillis() + "ms";
  }

  static Duration duration(JsonNode seconds) {
    return seconds.isNumber() ? Duration.ofMillis(Math.round(seconds.asDouble() * 1000)) : null;
  }

  static Long optionalLong(JsonNode value) {
    return value.isNumber() ? Long.valueOf(value.asLong()) : null;
  }

  static <T> List<T> list(JsonNode array, Function<JsonNode, T> convert) {
    List<T> items = new ArrayList<>();
    array.forEach(item -> items.add(convert.apply(item)));
    return List.copyOf(items);
  }
}
