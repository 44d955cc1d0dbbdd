import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigsOptions;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.DescribeConfigsOptions;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.common.config.ConfigResource;

/** Defaults, types and validation of topic configs. */
final class Configs extends Scenario {
  private static final List<String> KEYS = List.of("retention.ms", "retention.bytes", "unknown",
      "cleanup.policy", "compression.type", "segment.ms", "segment.bytes", "delete.retention.ms",
      "min.compaction.lag.ms", "max.compaction.lag.ms", "min.cleanable.dirty.ratio", "preallocate",
      "message.timestamp.type", "message.timestamp.before.max.ms", "compression.zstd.level");
  private static final List<String> VALUES = List.of("-2", "-1", "0", "0.5", "2000000", "true",
      "compact", "zstd", "LogAppendTime", "");

  @Override
  void run() throws Exception {
    create(name, 1, Map.of());
    for (var entry : configs().entries()) {
      step("default " + entry.name(), () -> String.valueOf(entry.value()));
      step("type " + entry.name(), entry::type);
    }
    step("documented", () -> configs().get("retention.ms").documentation() != null);
    for (int i = 0; i < 40; i++) {
      alter("SET", pick(KEYS), pick(VALUES), true);
    }
    alter("SET", "min.insync.replicas", "4", true);
    alter("APPEND", "retention.ms", "1", true);
    alter("SET", "retention.ms", "10", false);
    alter("SET", "retention.bytes", "10", false);
    alter("SET", "retention.bytes", "-2", false);
    alter("SET", "retention.ms", String.valueOf(Long.MAX_VALUE), false);
    alter("SET", "max.message.bytes", String.valueOf(100 << 20), false);
    alter("DELETE", "retention.ms", "", false);
    alter("APPEND", "cleanup.policy", "compact", false);
    alter("SUBTRACT", "cleanup.policy", "delete", false);
    var brokers = new ConfigResource(ConfigResource.Type.BROKER, "");
    var change = new AlterConfigOp(new ConfigEntry("log.roll.ms", "9"), AlterConfigOp.OpType.SET);
    step("validate broker config", () -> admin.incrementalAlterConfigs(
        Map.of(brokers, List.of(change)), new AlterConfigsOptions().validateOnly(true)).all());
    step("delete compacted records",
        () -> admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(0))).all());
  }

  private ConfigResource resource() {
    return new ConfigResource(ConfigResource.Type.TOPIC, name);
  }

  private Config configs() throws Exception {
    var options = new DescribeConfigsOptions().includeDocumentation(true);
    return admin.describeConfigs(List.of(resource()), options).all().get().get(resource());
  }

  private void alter(String type, String key, String value, boolean dry) {
    var change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.valueOf(type));
    step((dry ? "validate " : "") + type + " " + key + "=" + value, () -> {
      admin.incrementalAlterConfigs(Map.of(resource(), List.of(change)),
          new AlterConfigsOptions().validateOnly(dry)).all().get();
      if (dry) {
        return null;
      }
      settle();
      return configs().get(key).value();
    });
  }
}
