import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.MemberToRemove;
import org.apache.kafka.clients.admin.RemoveMembersFromConsumerGroupOptions;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.GroupType;
import org.apache.kafka.common.TopicPartition;

/** Membership, offsets and administration of a group with either protocol. */
final class Groups extends Scenario {
  private final String protocol;
  private final List<Consumer<String, String>> members = new ArrayList<>();

  Groups(String protocol) {
    this.protocol = protocol;
  }

  @Override
  void run() throws Exception {
    create(name, 4, Map.of());
    step("describe unknown", () -> group().groupState());
    boolean modern = protocol.equals("consumer");
    String assignor = modern ? pick(List.of("range", "uniform")) : null;
    members.add(member(assignor, "static"));
    members.add(member(assignor, null));
    if (modern) {
      members.forEach(member -> member.subscribe(new SubscriptionPattern(name + "x?")));
    } else {
      members.forEach(member -> member.subscribe(List.of(name)));
    }
    until(() -> {
      members.forEach(member -> member.poll(POLL));
      return members.stream().allMatch(member -> member.assignment().size() == 2)
          && group().groupState() == GroupState.STABLE;
    });
    act("commit", () -> members.get(0).commitSync(Map.of(first, new OffsetAndMetadata(0, "m"))));
    if (modern) {
      reject("unknown assignor", member("unknown", null));
      reject("duplicate instance", member(assignor, "static"));
    }
    administer("live");
    members.forEach(Consumer::close);
    step("remove static member", () -> admin.removeMembersFromConsumerGroup(name,
        new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("static")))).all());
    until(() -> group().groupState() == GroupState.EMPTY);
    administer("empty");
    step("delete again", () -> admin.deleteConsumerGroups(List.of(name)).all());
  }

  private Consumer<String, String> member(String assignor, String instance) {
    return consumer("group.id", name, "group.protocol", protocol,
        "group.remote.assignor", assignor, "group.instance.id", instance);
  }

  private void reject(String label, Consumer<String, String> member) {
    member.subscribe(List.of(name));
    act(label, () -> until(() -> member.poll(POLL).count() + member.assignment().size() > 0));
  }

  private ConsumerGroupDescription group() throws Exception {
    return admin.describeConsumerGroups(List.of(name)).all().get().get(name);
  }

  private void administer(String phase) {
    step(phase + " describe", () -> group().type() + " " + group().partitionAssignor());
    step(phase + " members", () -> group().members().stream()
        .map(m -> m.groupInstanceId() + " " + m.assignment().topicPartitions().size())
        .sorted().toList());
    for (var state : List.of(GroupState.STABLE, GroupState.EMPTY)) {
      for (var type : List.of(GroupType.CLASSIC, GroupType.CONSUMER)) {
        var filter = new ListGroupsOptions().inGroupStates(Set.of(state)).withTypes(Set.of(type));
        step(phase + " list " + state + " " + type, () -> admin.listGroups(filter).all().get()
            .stream().filter(group -> group.groupId().equals(name)).toList());
      }
    }
    for (int size : List.of(1, 5000)) {
      var offsets = Map.of(first, new OffsetAndMetadata(random.nextInt(99), "m".repeat(size)));
      step(phase + " alter with metadata of " + size,
          () -> admin.alterConsumerGroupOffsets(name, offsets).all());
    }
    step(phase + " offsets", this::committed);
    step(phase + " delete offsets", () ->
        admin.deleteConsumerGroupOffsets(name, Set.of(new TopicPartition(name, 1))).all());
    step(phase + " delete", () -> admin.deleteConsumerGroups(List.of(name)).all());
  }
}
