import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.CreatePartitionsOptions;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.Uuid;

/** Creates, grows, deletes and re-creates a topic. */
final class Topics extends Scenario {
  @Override
  void run() throws Exception {
    int size = 1 + random.nextInt(3);
    var created = admin.createTopics(List.of(new NewTopic(name, size, (short) 1)));
    step("create", created::all);
    step("created partitions", () -> created.numPartitions(name));
    step("created factor", () -> created.replicationFactor(name));
    settle();
    step("same id", () -> created.topicId(name).get().equals(describe(name).topicId()));
    for (String topic : List.of(name, "", "..", "a b", "a..b", ".a", "a.", "...", "_schemas",
        "_audit", "__consumer_offsets.old", "x".repeat(249), "x".repeat(250))) {
      validate(topic, 1, 1);
    }
    List.of(-2, -1, 0, 1025).forEach(count -> validate("new", count, 1));
    List.of(-2, -1, 0, 4).forEach(factor -> validate("new", 1, factor));
    step("describe validated", () -> describe("new").name());
    for (int i = 0; i < 5; i++) {
      int count = i + random.nextInt(4);
      var options = new CreatePartitionsOptions().validateOnly(i % 2 == 1);
      step("grow to " + count + " validateOnly=" + options.validateOnly(), () ->
          admin.createPartitions(Map.of(name, NewPartitions.increaseTo(count)), options).all());
    }
    settle();
    step("partitions", () -> describe(name).partitions().size());
    var producer = producer("root");
    step("send", () -> send(producer, "before"));
    Uuid id = describe(name).topicId();
    for (Uuid target : List.of(new Uuid(7, 7), id)) {
      var ids = TopicCollection.ofTopicIds(List.of(target));
      String label = target == id ? "by id" : "by unknown id";
      step("describe " + label,
          () -> admin.describeTopics(ids).allTopicIds().get().get(target).name());
      step("delete " + label, () -> admin.deleteTopics(ids).all());
    }
    step("delete again", () -> admin.deleteTopics(List.of(name)).all());
    create(name, 1, Map.of());
    step("id reused", () -> describe(name).topicId().equals(id));
    step("send after re-creation", () -> send(producer, "after"));
    var all = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
    step("cluster nodes", () -> all.nodes().get().size());
    step("free space", () -> admin.describeLogDirs(brokers()).allDescriptions().get().values()
        .stream().flatMap(dirs -> dirs.values().stream())
        .map(dir -> dir.usableBytes().orElse(0) > 0
            && dir.usableBytes().getAsLong() <= dir.totalBytes().orElse(0)).toList());
    step("cluster operations", () -> sorted(all.authorizedOperations().get()));
  }

  private void validate(String topic, int count, int factor) {
    step("validate '" + topic + "' partitions=" + count + " factor=" + factor,
        () -> admin.createTopics(List.of(new NewTopic(topic, count, (short) factor)),
            new CreateTopicsOptions().validateOnly(true)).all());
  }
}
