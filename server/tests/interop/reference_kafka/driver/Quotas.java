import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.quota.ClientQuotaFilterComponent;

/** The effect of byte rates on producers and consumers. */
final class Quotas extends Scenario {
  private static final int RATE = 20_000;
  /** The value of a record that takes one second of the rate. */
  private static final String VALUE = "x".repeat(RATE);

  @Override
  void run() throws Exception {
    create(name, 1, Map.of());
    create("_" + name, 1, Map.of());
    limit("client-id", name + "-writer", "producer_byte_rate").get();
    limit("client-id", name + "-reader", "consumer_byte_rate").get();
    settle();
    act("producer is throttled on a name with an underscore", this::produceUntilThrottled);
    step("fetch takes at most ten seconds of the rate", () -> firstFetch() <= 10);
    for (String user : List.of("oidc:" + name, "auth0|" + name, "CN=" + name + ",O=shop")) {
      step("limit " + user, () -> limit("user", user, "producer_byte_rate"));
      settle();
      var filter = ClientQuotaFilter.containsOnly(
          List.of(ClientQuotaFilterComponent.ofEntity("user", user)));
      step("describe " + user, () -> admin.describeClientQuotas(filter).entities());
    }
  }

  private Future<Void> limit(String type, String entity, String key) {
    var change = new ClientQuotaAlteration(new ClientQuotaEntity(Map.of(type, entity)),
        List.of(new ClientQuotaAlteration.Op(key, (double) RATE)));
    return admin.alterClientQuotas(List.of(change)).all();
  }

  private void produceUntilThrottled() throws Exception {
    var producer = producer("root", "client.id", name + "-writer");
    until(() -> {
      producer.send(new ProducerRecord<>("_" + name, VALUE)).get();
      return isPositive(producer.metrics(), "produce-throttle-time-max");
    });
  }

  /** Returns the number of records in the first fetch of a backlog. */
  private int firstFetch() throws Exception {
    var producer = producer("root");
    for (int i = 0; i < 30; i++) {
      send(producer, VALUE);
    }
    var consumer = consumer("client.id", name + "-reader");
    consumer.assign(List.of(first));
    var records = new ArrayList<ConsumerRecord<String, String>>();
    until(() -> {
      consumer.poll(POLL).forEach(records::add);
      return !records.isEmpty();
    });
    return records.size();
  }

  private static boolean isPositive(Map<MetricName, ? extends Metric> metrics, String wanted) {
    return metrics.values().stream().anyMatch(metric -> metric.metricName().name().equals(wanted)
        && metric.metricValue() instanceof Double value && value > 0);
  }
}
