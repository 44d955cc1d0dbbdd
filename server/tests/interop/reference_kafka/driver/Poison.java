import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.producer.ProducerRecord;

/** One record of a batch ends every member of a share group that receives it. */
final class Poison extends Scenario {
  private static final int RECORDS = 40;
  private static final int DELIVERY_LIMIT = 5;
  private final Set<Long> processed = new TreeSet<>();
  private long poison;
  private int deaths;

  @Override
  void run() throws Exception {
    create(name, 1, Map.of());
    configure("share.auto.offset.reset", "earliest").get();
    settle();
    var producer = producer("root", "linger.ms", 10_000);
    for (int i = 0; i < RECORDS; i++) {
      producer.send(new ProducerRecord<>(name, "v" + i));
    }
    producer.flush();
    poison = random.nextInt(RECORDS);
    act("work", () -> {
      while (!isDone()) {
        workUntilDeath();
      }
    });
    step("processed", processed::size);
    step("deaths", () -> deaths);
  }

  private boolean isDone() {
    return processed.size() == RECORDS - 1 && deaths >= DELIVERY_LIMIT;
  }

  /** A member that dies acknowledges nothing of its last poll. */
  private void workUntilDeath() throws Exception {
    var member = shareConsumer("share.acknowledgement.mode", "explicit");
    member.subscribe(List.of(name));
    until(() -> {
      var records = member.poll(POLL).records(first);
      if (records.stream().anyMatch(record -> record.offset() == poison)) {
        deaths++;
        return true;
      }
      for (var record : records) {
        member.acknowledge(record, AcknowledgeType.ACCEPT);
        processed.add(record.offset());
      }
      return isDone();
    });
    member.close(Duration.ofMillis(WAIT_MS));
  }
}
