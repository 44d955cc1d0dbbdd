import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListConsumerGroupOffsetsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.ShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionReplica;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A seeded sequence of operations on resources that no other scenario uses. */
abstract class Scenario {
  static final String PASSWORD = "a test password";
  static final int WAIT_MS = Integer.parseInt(
      System.getenv().getOrDefault("DIFFERENTIAL_WAIT_SECONDS", "120")) * 1000;
  static final Duration POLL = Duration.ofMillis(25);

  interface Action {
    void run() throws Exception;
  }

  /** Also the name of the scenario's main topic, group, user and transactional id. */
  String name;
  TopicPartition first;
  Random random;
  Admin admin;
  private String address;
  final List<Action> cleanup = new ArrayList<>();
  private final Map<String, Integer> counts = new HashMap<>();

  abstract void run() throws Exception;

  final void execute(String address, String name) {
    this.address = address;
    this.name = name;
    first = new TopicPartition(name, 0);
    random = new Random(name.hashCode() * 0x9e3779b97f4a7c15L);
    admin = admin(login("root", "PLAIN"));
    act("finish", this::run);
    cleanup.forEach(action -> outcome(callable(action)));
  }

  /** Prints the result of an operation, and returns it. */
  String step(String operation, Callable<?> call) {
    String result = outcome(call);
    int count = counts.merge(operation, 1, Integer::sum);
    System.out.println(name + " " + (operation + " #" + count + "\t" + result).replace(name, "$"));
    return result;
  }

  void act(String operation, Action action) {
    step(operation, callable(action));
  }

  private static Callable<?> callable(Action action) {
    return () -> {
      action.run();
      return null;
    };
  }

  static String outcome(Callable<?> call) {
    try {
      Object value = call.call();
      value = value instanceof Future<?> future ? future.get() : value;
      return value == null ? "ok" : value.toString();
    } catch (Exception error) {
      Throwable cause = error;
      while (cause.getCause() != null && !(cause instanceof ApiException)) {
        cause = cause.getCause();
      }
      // The producer reports some error codes only in the message of a plain KafkaException.
      return cause.getClass() == KafkaException.class
          ? cause.getMessage() : cause.getClass().getSimpleName();
    }
  }

  /** Waits for a change to propagate. A timeout ends the scenario. */
  static void until(Callable<Boolean> condition) throws Exception {
    long start = System.nanoTime();
    while (System.nanoTime() - start < WAIT_MS * 1_000_000L) {
      try {
        if (condition.call()) {
          return;
        }
      } catch (ExecutionException error) {
        if (!(error.getCause() instanceof RetriableException)) {
          throw error;
        }
      }
      Thread.sleep(POLL.toMillis());
    }
    throw new TimeoutException();
  }

  <T> T pick(List<T> choices) {
    return choices.get(random.nextInt(choices.size()));
  }

  static List<String> sorted(Collection<?> values) {
    return values.stream().map(String::valueOf).sorted().toList();
  }

  Map<String, Object> login(String user, String mechanism, Object... pairs) {
    String module = mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram";
    var config = new HashMap<String, Object>(Map.of("bootstrap.servers", address,
        "security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", mechanism,
        "sasl.jaas.config", "org.apache.kafka.common.security." + module
            + "LoginModule required username='" + user + "' password='" + PASSWORD + "';",
        "request.timeout.ms", WAIT_MS, "default.api.timeout.ms", WAIT_MS, "max.block.ms", WAIT_MS,
        "metric.reporters", "", "fetch.max.wait.ms", 200, "heartbeat.interval.ms", 200));
    for (int i = 0; i < pairs.length; i += 2) {
      config.put((String) pairs[i], pairs[i + 1]);
    }
    return config;
  }

  Admin admin(Map<String, Object> config) {
    var client = Admin.create(config);
    cleanup.add(() -> client.close(Duration.ZERO));
    return client;
  }

  Producer<String, String> producer(String user, Object... pairs) {
    var text = new StringSerializer();
    var client = new KafkaProducer<>(login(user, "PLAIN", pairs), text, text);
    cleanup.add(() -> client.close(Duration.ZERO));
    return client;
  }

  Consumer<String, String> consumer(Object... pairs) {
    var config = login("root", "PLAIN", pairs);
    config.putAll(Map.of("enable.auto.commit", false, "auto.offset.reset", "earliest"));
    if ("consumer".equals(config.get("group.protocol"))) {
      config.remove("heartbeat.interval.ms");
    }
    var client = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    cleanup.add(() -> client.close(CloseOptions.timeout(Duration.ZERO)));
    return client;
  }

  ShareConsumer<String, String> shareConsumer(Object... pairs) {
    var config = login("root", "PLAIN", pairs);
    config.put("group.id", name);
    config.remove("heartbeat.interval.ms");
    var text = new StringDeserializer();
    var client = new KafkaShareConsumer<>(config, text, text);
    cleanup.add(() -> client.close(Duration.ZERO));
    return client;
  }

  /** Sets a config of the scenario's group. */
  Future<Void> configure(String key, String value) {
    var change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
    var group = new ConfigResource(ConfigResource.Type.GROUP, name);
    return admin.incrementalAlterConfigs(Map.of(group, List.of(change))).all();
  }

  List<Integer> brokers() throws Exception {
    return admin.describeCluster().nodes().get().stream().map(Node::id).toList();
  }

  /** Creates a topic, and waits until every broker has a replica of it. */
  void create(String topic, int partitions, Map<String, String> configs) throws Exception {
    admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3).configs(configs)))
        .all().get();
    var replicas = brokers().stream().map(id -> new TopicPartitionReplica(topic, 0, id)).toList();
    until(() -> admin.describeReplicaLogDirs(replicas).all().get().values().stream()
        .allMatch(replica -> replica.getCurrentReplicaLogDir() != null));
    until(() -> offset(new TopicPartition(topic, 0), OffsetSpec.latest()) == 0);
  }

  /** Waits for earlier metadata changes: a broker applies them in the order of its log. */
  void settle() throws Exception {
    // Kafka applies the topics of a batch before its ACLs and users, so one barrier is too few.
    barrier();
    barrier();
  }

  void barrier() throws Exception {
    create("barrier-" + Uuid.randomUuid(), 1, Map.of());
  }

  TopicDescription describe(String topic) throws Exception {
    return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
  }

  long offset(TopicPartition partition, OffsetSpec spec) throws Exception {
    return admin.listOffsets(Map.of(partition, spec)).partitionResult(partition).get().offset();
  }

  long send(Producer<String, String> producer, String value) throws Exception {
    return producer.send(new ProducerRecord<>(name, 0, "key", value)).get().offset();
  }

  List<String> committed() throws Exception {
    var stable = new ListConsumerGroupOffsetsOptions().requireStable(true);
    return sorted(admin.listConsumerGroupOffsets(name, stable).partitionsToOffsetAndMetadata()
        .get().entrySet());
  }

  List<ConsumerRecord<String, String>> read(String isolation) throws Exception {
    var records = new ArrayList<ConsumerRecord<String, String>>();
    long end = offset(first, OffsetSpec.latest());
    var consumer = consumer("isolation.level", isolation);
    consumer.assign(List.of(first));
    until(() -> {
      consumer.poll(POLL).forEach(records::add);
      return consumer.position(first) >= end;
    });
    return records;
  }
}
