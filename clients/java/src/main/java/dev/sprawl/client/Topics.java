package dev.sprawl.client;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;

/** Topic administration. Each method blocks, and throws {@link SprawlException} on failure. */
public final class Topics {
  private final Transport transport;

  Topics(Transport transport) {
    this.transport = transport;
  }

  /** Creates a topic. If it exists, changes only the given settings. */
  public TopicConfig create(String name, TopicSettings settings) {
    try {
      Transport.Request put = Transport.Request.json("PUT", path(name), settings.fields());
      return config(transport.call(put.withHeader("If-None-Match", "*")));
    } catch (SprawlException e) {
      if (e.status() != Problem.PRECONDITION_FAILED) {
        throw e;
      }
      return update(name, settings);
    }
  }

  /** Changes only the given settings of an existing topic. */
  public TopicConfig update(String name, TopicSettings settings) {
    return config(transport.call("PATCH", path(name), settings.fields()));
  }

  /** Returns the configuration of a topic and the state of its partitions. */
  public TopicDescription describe(String name) {
    JsonNode topic = transport.call("GET", path(name), null);
    return new TopicDescription(topic.path("name").asText(), config(topic.path("config")),
        Json.optionalLong(topic.path("message_count")),
        Json.list(topic.path("subscribers"), JsonNode::asText),
        Json.list(topic.path("partitions"), Topics::partition));
  }

  /** Returns all topics. */
  public List<TopicSummary> list() {
    return Json.list(transport.call("GET", "/topics", null).path("topics"),
        topic -> new TopicSummary(topic.path("name").asText(), topic.path("partitions").asInt(),
            Json.optionalLong(topic.path("message_count"))));
  }

  /** Deletes a topic with all its messages. */
  public void delete(String name) {
    transport.call("DELETE", path(name), null);
  }

  private static String path(String name) {
    return "/topics/" + Transport.segment(name);
  }

  private static TopicConfig config(JsonNode config) {
    JsonNode minInSync = config.path("min_in_sync");
    return new TopicConfig(config.path("partitions").asInt(), config.path("replication").asInt(),
        minInSync.isNumber() ? Integer.valueOf(minInSync.asInt()) : null,
        config.path("durability").asText(), Json.duration(config.path("retention")),
        Json.optionalLong(config.path("retention_bytes")), Json.duration(config.path("ttl")),
        Json.optionalLong(config.path("max_message_bytes")),
        config.path("dead_letter_topic").textValue(), config.path("compaction").asBoolean(),
        config.path("tier").textValue(), config.path("routing").asText(),
        Json.list(config.path("warnings"), JsonNode::asText));
  }

  private static TopicDescription.Partition partition(JsonNode partition) {
    return new TopicDescription.Partition(partition.path("partition").asInt(),
        partition.path("leader").textValue(),
        Json.list(partition.path("replicas"), JsonNode::asText),
        Json.list(partition.path("in_sync"), JsonNode::asText),
        Json.optionalLong(partition.path("start_offset")),
        Json.optionalLong(partition.path("end_offset")));
  }
}
