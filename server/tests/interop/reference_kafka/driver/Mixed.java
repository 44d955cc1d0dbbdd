import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;

/** Rolls a group of two from the classic to the consumer protocol, and back. */
final class Mixed extends Scenario {
  private static final int PARTITIONS = 4;
  private final List<Consumer<String, String>> members = new ArrayList<>();
  private final List<String> received = new ArrayList<>();
  private Producer<String, String> producer;

  @Override
  void run() throws Exception {
    create(name, PARTITIONS, Map.of());
    producer = producer("root");
    String assignor = "org.apache.kafka.clients.consumer."
        + pick(List.of("RangeAssignor", "CooperativeStickyAssignor"));
    for (var protocol : "classic classic consumer consumer classic classic".split(" ")) {
      if (members.size() == 2) {
        members.remove(0).close();
        awaitBalance();
      }
      var member = protocol.equals("classic")
          ? consumer("group.id", name, "partition.assignment.strategy", assignor)
          : consumer("group.id", name, "group.protocol", protocol);
      member.subscribe(List.of(name));
      members.add(member);
      awaitBalance();
      step("type after adding " + protocol, () -> group().type());
      step("upgraded", () -> sorted(group().members().stream().map(m -> m.upgraded()).toList()));
      exchangeRecords();
    }
  }

  private void awaitBalance() throws Exception {
    until(() -> {
      poll();
      // A consumer group is stable once a classic member has joined again, before its SyncGroup.
      // A cooperative member keeps its partitions meanwhile, but its client refuses to commit.
      // The client reports the new generation only after that sync.
      var generations = members.stream().map(m -> m.groupMetadata().generationId());
      return generations.distinct().count() == 1
          && members.stream().allMatch(m -> m.assignment().size() == PARTITIONS / members.size())
          && group().groupState() == GroupState.STABLE;
    });
  }

  private void exchangeRecords() throws Exception {
    for (int partition = 0; partition < PARTITIONS; partition++) {
      producer.send(new ProducerRecord<>(name, partition, null, "v")).get();
    }
    until(() -> {
      poll();
      return received.size() >= PARTITIONS;
    });
    step("received", () -> sorted(received));
    received.clear();
    act("commit", () -> members.forEach(Consumer::commitSync));
  }

  private void poll() {
    for (var member : members) {
      member.poll(POLL).forEach(r -> received.add(r.partition() + "@" + r.offset()));
    }
  }

  private ConsumerGroupDescription group() throws Exception {
    return admin.describeConsumerGroups(List.of(name)).all().get().get(name);
  }
}
