package dev.sprawl.client;

import java.util.List;
import tools.jackson.databind.JsonNode;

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
    return new TopicDescription(topic.path("name").asString(""), config(topic.path("config")),
        Json.optionalLong(topic.path("message_count")),
        Json.list(topic.path("subscribers"), JsonNode::asString),
        Json.list(topic.path("partitions"), Topics::partition));
  }

  /** Returns all topics. */
  public List<TopicSummary> list() {
    return Json.list(transport.call("GET", "/topics", null).path("topics"),
        topic -> new TopicSummary(topic.path("name").asString(""),
            topic.path("partitions").asInt(0), Json.optionalLong(topic.path("message_count"))));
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
    return new TopicConfig(config.path("partitions").asInt(0),
        config.path("replication").asInt(0),
        minInSync.isNumber() ? Integer.valueOf(minInSync.asInt()) : null,
        config.path("durability").asString(""), Json.duration(config.path("retention")),
        Json.optionalLong(config.path("retention_bytes")), Json.duration(config.path("ttl")),
        Json.optionalLong(config.path("max_message_bytes")),
        config.path("dead_letter_topic").stringValue(null),
        config.path("compaction").asBoolean(false),
        config.path("tier").stringValue(null), config.path("routing").asString(""),
        Json.list(config.path("warnings"), JsonNode::asString));
  }

  private static TopicDescription.Partition partition(JsonNode partition) {
    return new TopicDescription.Partition(partition.path("partition").asInt(0),
        partition.path("leader").stringValue(null),
        Json.list(partition.path("replicas"), JsonNode::asString),
        Json.list(partition.path("in_sync"), JsonNode::asString),
        Json.optionalLong(partition.path("start_offset")),
        Json.optionalLong(partition.path("end_offset")));
  }
}
