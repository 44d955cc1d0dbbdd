import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The application of application.py, on Apache's Java client. */
final class App {
  private static final Set<String> LEAVING = ConcurrentHashMap.newKeySet();
  private static Map<String, Object> login;

  public static void main(String[] arguments) throws Exception {
    login = Map.of("bootstrap.servers", arguments[0], "security.protocol", "SASL_PLAINTEXT",
        "sasl.mechanism", "PLAIN", "sasl.jaas.config",
        "org.apache.kafka.common.security.plain.PlainLoginModule required username='root' "
            + "password='" + arguments[1] + "';");
    var input = new BufferedReader(new InputStreamReader(System.in));
    input.lines().forEach(line -> new Thread(() -> run(line.split("\t"))).start());
    System.exit(0);
  }

  private static void run(String[] words) {
    String id = words[0];
    try {
      switch (words[1]) {
        case "send" -> send(id, words[2], words[3].split(","), Integer.parseInt(words[4]));
        case "join" -> join(id, words[2], words[3], words[4]);
        case "leave" -> LEAVING.add(words[2]);
        case "rewind" -> rewind(words[2], words[3]);
        default -> throw new IllegalArgumentException(words[1]);
      }
      System.out.println(id + " done");
    } catch (RuntimeException error) {
      System.out.println(id + " failed: " + error);
    }
  }

  private static void send(String id, String topic, String[] keys, int size) {
    var stored = new AtomicInteger();
    var random = new Random();
    var text = new StringSerializer();
    try (var client = new KafkaProducer<>(login, text, new ByteArraySerializer())) {
      for (String key : keys) {
        var value = new byte[size];
        random.nextBytes(value);
        client.send(new ProducerRecord<>(topic, key, value),
            (metadata, error) -> stored.addAndGet(error == null ? 1 : 0));
      }
    }
    System.out.println(id + " " + stored);
  }

  private static void join(String id, String topic, String group, String fatalKey) {
    try (var client = consumer(group)) {
      client.subscribe(List.of(topic));
      while (!LEAVING.contains(id)) {
        for (var record : client.poll(Duration.ofMillis(500))) {
          if (record.key().equals(fatalKey)) {
            Runtime.getRuntime().halt(1);
          }
          System.out.println(
              id + " " + record.key() + " " + record.partition() + " " + record.value().length);
        }
      }
    }
  }

  private static void rewind(String topic, String group) {
    try (var client = consumer(group)) {
      var partitions = client.partitionsFor(topic).stream()
          .map(info -> new TopicPartition(topic, info.partition())).toList();
      client.assign(partitions);
      client.seekToBeginning(partitions);
      partitions.forEach(client::position);
      client.commitSync();
    }
  }

  private static KafkaConsumer<String, byte[]> consumer(String group) {
    var config = new HashMap<>(login);
    config.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest"));
    return new KafkaConsumer<>(config, new StringDeserializer(), new ByteArrayDeserializer());
  }
}
