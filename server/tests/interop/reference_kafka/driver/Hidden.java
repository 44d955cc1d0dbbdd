import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/**
 * A user owns groups and a transaction that use a topic which the user may not see. Calls each API
 * that can reach a resource without its name, and looks for the name in results and errors.
 */
final class Hidden extends Scenario {
  private static final String SECRET = "secret";

  @Override
  void run() throws Exception {
    String secret = SECRET + "-" + name;
    String group = name + "-consumers";
    create(secret, 1, Map.of());
    var offsets = Map.of(new TopicPartition(secret, 0), new OffsetAndMetadata(0));
    admin.alterConsumerGroupOffsets(secret, offsets).all().get();
    producer("root", "transactional.id", secret).initTransactions();
    var consumer = consumer("group.id", group, "group.protocol", "consumer");
    consumer.subscribe(List.of(secret));
    until(() -> consumer.poll(POLL).isEmpty() && !consumer.assignment().isEmpty());
    consumer.commitSync(offsets);
    var sharer = shareConsumer();
    sharer.subscribe(List.of(secret));
    var writer = producer("root");
    until(() -> {
      writer.send(new ProducerRecord<>(secret, "v")).get();
      return !sharer.poll(POLL.multipliedBy(10)).isEmpty();
    });
    var transactional = producer("root", "transactional.id", name);
    transactional.initTransactions();
    transactional.beginTransaction();
    transactional.send(new ProducerRecord<>(secret, "v")).get();

    var all = new AccessControlEntry("User:app", "*", AclOperation.ALL, AclPermissionType.ALLOW);
    admin.createAcls(Stream.of(ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
        .map(type -> new AclBinding(new ResourcePattern(type, name, PatternType.PREFIXED), all))
        .toList()).all().get();
    cleanup.add(0, () -> admin.deleteAcls(List.of(AclBindingFilter.ANY)).all().get());
    settle();
    probe(admin(login("app", "PLAIN")), secret, group);
    transactional.abortTransaction();
  }

  private void probe(Admin user, String secret, String group) throws Exception {
    var id = TopicCollection.ofTopicIds(List.of(describe(secret).topicId()));
    check("describe by id", user.describeTopics(id).allTopicIds());
    check("delete by id", user.deleteTopics(id).all());
    check("list topics", user.listTopics().names());
    check("list groups", user.listGroups().all());
    check("describe group", user.describeConsumerGroups(List.of(group)).all());
    check("group offsets", user.listConsumerGroupOffsets(group).all());
    check("delete group", user.deleteConsumerGroups(List.of(group)).all());
    check("describe share group", user.describeShareGroups(List.of(name)).all());
    check("share offsets",
        user.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec())).all());
    check("delete share group", user.deleteShareGroups(List.of(name)).all());
    check("list transactions", user.listTransactions().all());
    check("describe transaction", user.describeTransactions(List.of(name)).all());
    check("log dirs", user.describeLogDirs(brokers()).allDescriptions());
    check("config resources", user.listConfigResources().all());
    check("reassignments", user.listPartitionReassignments().reassignments());
    check("elect", user.electLeaders(ElectionType.PREFERRED, null).partitions());
    check("list ACLs", user.describeAcls(AclBindingFilter.ANY).values());
    check("delete ACLs", user.deleteAcls(List.of(AclBindingFilter.ANY)).all());
    check("users", user.describeUserScramCredentials().all());
    check("quotas", user.describeClientQuotas(ClientQuotaFilter.all()).entities());
  }

  private void check(String operation, Future<?> call) throws InterruptedException {
    String text = text(call);
    step(operation, () -> text.contains(SECRET) ? text : outcome(() -> call.get() != null));
  }

  private static String text(Future<?> call) throws InterruptedException {
    try {
      return String.valueOf(call.get());
    } catch (ExecutionException error) {
      return error.toString();
    }
  }
}
