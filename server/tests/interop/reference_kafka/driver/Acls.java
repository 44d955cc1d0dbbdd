import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AccessControlEntryFilter;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourcePatternFilter;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Grants each operation among seeded ACLs, and probes what the user may then do. */
final class Acls extends Scenario {
  private static final List<AclOperation> OPERATIONS = Arrays.stream(AclOperation.values())
      .filter(op -> op.code() >= AclOperation.ALL.code())
      .filter(op -> op.code() <= AclOperation.IDEMPOTENT_WRITE.code()).toList();
  private static final List<ResourceType> TYPES =
      List.of(ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID);

  private Producer<String, String> writer;

  @Override
  void run() throws Exception {
    writer = producer("root");
    var user = admin(login("app", "PLAIN"));
    for (var operation : OPERATIONS) {
      String target = name + "-" + operation;
      var acls = new ArrayList<AclBinding>();
      for (var type : TYPES) {
        acls.add(binding(type, target, "*", operation, AclPermissionType.ALLOW));
        acls.add(binding(type, target, pick(List.of("*", "127.0.0.1", "192.0.2.1")),
            pick(OPERATIONS), pick(List.of(AclPermissionType.ALLOW, AclPermissionType.DENY))));
      }
      acls.add(new AclBinding(
          new ResourcePattern(ResourceType.CLUSTER, "kafka-cluster", PatternType.LITERAL),
          new AccessControlEntry("User:app", "*", pick(OPERATIONS), AclPermissionType.ALLOW)));
      step(operation + " grant " + acls, () -> admin.createAcls(acls.stream().distinct().toList())
          .all());
      // The topic serves as the second barrier of settle().
      barrier();
      create(target, 1, Map.of());
      var pattern = pick(List.of(PatternType.MATCH, PatternType.ANY, PatternType.LITERAL));
      var filter = new AclBindingFilter(
          new ResourcePatternFilter(pick(TYPES), target, pattern), AccessControlEntryFilter.ANY);
      step(operation + " " + filter, () -> sorted(admin.describeAcls(filter).values().get()));
      probe(user, operation + " may ", target);
      step(operation + " revoke",
          () -> admin.deleteAcls(List.of(AclBindingFilter.ANY)).all().get().size());
    }
  }

  private AclBinding binding(
      ResourceType type, String target, String host, AclOperation op, AclPermissionType effect) {
    return new AclBinding(pick(List.of(new ResourcePattern(type, target, PatternType.LITERAL),
        new ResourcePattern(type, "*", PatternType.LITERAL),
        new ResourcePattern(type, name + "-", PatternType.PREFIXED))),
        new AccessControlEntry("User:app", host, op, effect));
  }

  private void probe(Admin user, String may, String target) {
    var names = List.of(target);
    var config = new ConfigResource(ConfigResource.Type.TOPIC, target);
    var change = new AlterConfigOp(new ConfigEntry("segment.ms", ""), AlterConfigOp.OpType.DELETE);
    var options = new DescribeTopicsOptions().includeAuthorizedOperations(true);
    step(may + "describe", () -> sorted(user.describeTopics(names, options).allTopicNames().get()
        .get(target).authorizedOperations()));
    act(may + "read configs", () -> user.describeConfigs(List.of(config)).all().get());
    step(may + "configure",
        () -> user.incrementalAlterConfigs(Map.of(config, List.of(change))).all());
    try (var producer = producer("app", "enable.idempotence", false)) {
      step(may + "write", () -> producer.send(new ProducerRecord<>(target, 0, "k", "v")));
    }
    var reader = login("app", "PLAIN", "auto.offset.reset", "earliest");
    var text = new StringDeserializer();
    act(may + "read", () -> {
      writer.send(new ProducerRecord<>(target, 0, "k", "v")).get();
      var consumer = new KafkaConsumer<>(reader, text, text);
      try {
        consumer.assign(List.of(new TopicPartition(target, 0)));
        until(() -> !consumer.poll(POLL).isEmpty());
      } finally {
        consumer.close(CloseOptions.timeout(Duration.ZERO));
      }
    });
    var cluster = new DescribeClusterOptions().includeAuthorizedOperations(true);
    step(may + "describe cluster",
        () -> sorted(user.describeCluster(cluster).authorizedOperations().get()));
    step(may + "list ACLs", () -> user.describeAcls(AclBindingFilter.ANY).values().get().size());
    step(may + "commit", () -> user.alterConsumerGroupOffsets(target,
        Map.of(new TopicPartition(target, 0), new OffsetAndMetadata(0))).all());
    step(may + "delete group", () -> user.deleteConsumerGroups(names).all());
    step(may + "describe transaction", () -> user.describeTransactions(names).all());
    step(may + "create",
        () -> user.createTopics(List.of(new NewTopic(target, 1, (short) 1))).all());
    step(may + "grow",
        () -> user.createPartitions(Map.of(target, NewPartitions.increaseTo(2))).all());
    step(may + "delete", () -> user.deleteTopics(names).all());
  }
}
