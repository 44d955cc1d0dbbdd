import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.LongFunction;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ShareGroupDescription;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ShareConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.TopicPartition;

/**
 * Delivery and administration of a share group. A member fetches in the background, so records are
 * available only while the group has one member.
 */
final class Shares extends Scenario {
  private static final int DELIVERY_LIMIT = 5;
  private static final Duration WAIT = Duration.ofMillis(WAIT_MS);
  private Producer<String, String> producer;
  private long end;

  @Override
  void run() throws Exception {
    create(name, 1, Map.of());
    producer = producer("root");
    step("describe unknown", () -> group().groupState());
    step("invalid reset", () -> configure("share.auto.offset.reset", "sometime"));
    step("invalid age", () -> configure("share.auto.offset.reset", "by_duration:1h"));
    step("reset to earliest", () -> configure("share.auto.offset.reset", "earliest"));
    step("lock duration", () -> configure("share.record.lock.duration.ms", "60000"));
    settle();

    var explicit = member("explicit");
    acknowledgeExplicitly(explicit);
    produce(1);
    receive("hold", explicit, 1, null);
    var implicit = member("implicit");
    until(() -> implicit.poll(POLL).isEmpty()
        && assignments().equals(List.of("explicit [" + first + "]", "implicit [" + first + "]")));
    administer("live", 0);
    step("live delete offsets", this::deleteOffsets);
    step("live delete", this::delete);
    act("close", () -> explicit.close(WAIT));
    receive("released by close", implicit, 1, null);
    receive("implicit", implicit, produce(2 + random.nextInt(4)), null);
    leave(implicit);

    int replayed = 1 + random.nextInt(3);
    administer("empty", end - replayed);
    step("altered offsets", this::offsets);
    step("lag", () -> admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec()))
        .all().get().get(name).get(first).lag());
    var late = member("implicit");
    receive("replay", late, replayed, null);
    leave(late);
    step("delete offsets", this::deleteOffsets);
    step("deleted offsets", this::offsets);
    step("reset by age", () -> configure("share.auto.offset.reset", "by_duration:PT1H"));
    settle();
    var recent = member("implicit");
    receive("by age", recent, (int) end, null);
    leave(recent);
    step("delete", this::delete);
    step("delete again", this::delete);
    step("describe deleted", () -> group().groupState());
    startOnePartition();
  }

  /** The other partition starts by the reset policy at its first fetch. */
  private void startOnePartition() throws Exception {
    var pair = name + "-pair";
    create(pair, 2, Map.of());
    for (int i = 0; i < 4; i++) {
      producer.send(new ProducerRecord<>(pair, i % 2, null, "p" + i)).get();
    }
    var start = Map.of(new TopicPartition(pair, 0), 1L);
    step("reset to latest", () -> configure("share.auto.offset.reset", "latest"));
    step("alter one partition", () -> admin.alterShareGroupOffsets(name, start).all());
    step("reset after alter", () -> configure("share.auto.offset.reset", "earliest"));
    settle();
    var member = member("implicit");
    member.subscribe(List.of(pair));
    receive("both partitions", member, 3, null);
    leave(member);
  }

  private void acknowledgeExplicitly(ShareConsumer<String, String> member) throws Exception {
    int count = produce(3 + random.nextInt(5));
    int released = random.nextInt(count);
    int rejected = (released + 1 + random.nextInt(count - 1)) % count;
    receive("explicit", member, count + DELIVERY_LIMIT - 1, offset ->
        offset == released ? AcknowledgeType.RELEASE
            : offset == rejected ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
    commit(member);
    receive("after the limit", member, produce(1), offset -> AcknowledgeType.RENEW);
    commit(member);
    receive("renewed", member, 1, offset -> AcknowledgeType.ACCEPT);
    commit(member);
  }

  private int produce(int count) throws Exception {
    for (int i = 0; i < count; i++) {
      end = send(producer, "v" + random.nextInt(99)) + 1;
    }
    return count;
  }

  private ShareConsumer<String, String> member(String mode) {
    var member = shareConsumer("client.id", mode, "share.acknowledgement.mode", mode,
        "share.acquire.mode", mode.equals("explicit") ? "record_limit" : "batch_optimized");
    member.subscribe(List.of(name));
    return member;
  }

  /** Prints the next deliveries, sorted. The verdict, if any, acknowledges each by its offset. */
  private void receive(String label, ShareConsumer<String, String> member, int count,
      LongFunction<AcknowledgeType> verdict) throws Exception {
    var seen = new ArrayList<String>();
    try {
      until(() -> {
        for (var record : member.poll(POLL)) {
          seen.add(record.offset() + "=" + record.value() + " x" + record.deliveryCount().get());
          if (verdict != null) {
            member.acknowledge(record, verdict.apply(record.offset()));
          }
        }
        return seen.size() >= count;
      });
    } finally {
      step(label, () -> sorted(seen));
    }
  }

  /** Records the distinct results: the partitions of the last poll depend on timing. */
  private void commit(ShareConsumer<String, String> member) {
    step("commit", () -> member.commitSync(WAIT).values().stream()
        .map(error -> error.map(e -> e.getClass().getSimpleName()).orElse("ok"))
        .distinct().toList());
  }

  private void leave(ShareConsumer<String, String> member) throws Exception {
    commit(member);
    act("close", () -> member.close(WAIT));
    until(() -> group().groupState() == GroupState.EMPTY);
  }

  private void administer(String phase, long start) {
    step(phase + " describe", () -> group().groupState());
    step(phase + " members", this::assignments);
    step(phase + " list", () -> admin.listGroups(ListGroupsOptions.forShareGroups()).all().get()
        .stream().filter(group -> group.groupId().equals(name)).toList());
    // Kafka's stored start offset trails the acknowledgements, depending on how they were batched.
    step(phase + " partitions with offsets", () -> offsets().size());
    step(phase + " alter", () -> admin.alterShareGroupOffsets(name, Map.of(first, start)).all());
  }

  private ShareGroupDescription group() throws Exception {
    return admin.describeShareGroups(List.of(name)).all().get().get(name);
  }

  private List<String> assignments() throws Exception {
    return group().members().stream()
        .map(m -> m.clientId() + " " + m.assignment().topicPartitions()).sorted().toList();
  }

  private List<String> offsets() throws Exception {
    return admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec())).all().get()
        .get(name).entrySet().stream()
        .map(e -> e.getKey() + " " + (e.getValue() == null ? "none" : e.getValue().startOffset()))
        .toList();
  }

  private Object deleteOffsets() {
    return admin.deleteShareGroupOffsets(name, Set.of(name)).all();
  }

  private Object delete() {
    return admin.deleteShareGroups(List.of(name)).all();
  }
}
