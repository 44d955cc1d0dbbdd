import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.DescribeProducersOptions;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.ProducerState;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.Producer;

/** Outcomes, epochs, fencing and administration of transactions. */
final class Transactions extends Scenario {
  @Override
  void run() throws Exception {
    create(name, 1, Map.of());
    step("describe unknown", () -> transaction().state());
    act("timeout above the maximum", () -> open(name + "-long", 900_001));
    var group = consumer("group.id", name).groupMetadata();
    // Loads the group coordinator before a transaction needs it.
    step("offsets", this::committed);
    var producer = open(name, 900_000);
    for (int i = 0; i < 4; i++) {
      producer.beginTransaction();
      long offset = send(producer, "v" + i);
      producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(i)), group);
      if (i == 1) {
        step("offset after a marker", () -> offset);
      }
      inspect("open");
      boolean commit = random.nextBoolean();
      act("commit=" + commit, commit ? producer::commitTransaction : producer::abortTransaction);
      act("complete", () -> until(() -> transaction().state().name().startsWith("COMPLETE")));
      inspect("ended");
      step("offsets", this::committed);
    }
    producer.beginTransaction();
    send(producer, "fenced");
    open(name, 900_000);
    act("commit when fenced", producer::commitTransaction);
    for (String level : List.of("read_committed", "read_uncommitted")) {
      step(level, () -> read(level).stream().map(ConsumerRecord::value).toList());
    }
    for (int broker : brokers()) {
      var options = new DescribeProducersOptions().brokerId(broker);
      act("replica describes the producer", () -> until(() -> !admin
          .describeProducers(List.of(first), options).all().get().get(first)
          .activeProducers().isEmpty()));
    }
    step("last timestamp", () -> state().lastTimestamp() > 0);
  }

  private Producer<String, String> open(String id, int timeout) {
    var producer = producer("root", "transactional.id", id, "transaction.timeout.ms", timeout);
    producer.initTransactions();
    return producer;
  }

  private TransactionDescription transaction() throws Exception {
    return admin.describeTransactions(List.of(name)).description(name).get();
  }

  private ProducerState state() throws Exception {
    return admin.describeProducers(List.of(first)).all().get().get(first).activeProducers().get(0);
  }

  private void inspect(String phase) {
    step(phase + " describe", () -> transaction().state() + " " + transaction().producerEpoch());
    step(phase + " producer epoch", () -> state().producerEpoch());
    step(phase + " producer is open", () -> state().currentTransactionStartOffset().isPresent());
    var ongoing = new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING));
    step(phase + " listed", () -> admin.listTransactions(ongoing).all().get().stream()
        .anyMatch(listing -> listing.transactionalId().equals(name)));
  }
}
