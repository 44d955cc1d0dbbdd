import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/** Counts the words of the topic "lines", and writes each new count to "counts" exactly once. */
public final class WordCount {
  public static void main(String[] args) {
    var config = new Properties();
    config.put("application.id", "word-count");
    config.put("bootstrap.servers", System.getenv("BOOTSTRAP_SERVERS"));
    config.put("processing.guarantee", "exactly_once_v2");
    config.put("default.key.serde", Serdes.StringSerde.class);
    config.put("default.value.serde", Serdes.StringSerde.class);
    // A cache would merge successive counts of a word.
    config.put("statestore.cache.max.bytes", 0);
    for (String option : args) {
      String[] pair = option.split("=", 2);
      config.put(pair[0], pair[1]);
    }

    var builder = new StreamsBuilder();
    builder
        .<String, String>stream("lines")
        .flatMapValues(line -> List.of(line.split(" ")))
        .groupBy((key, word) -> word)
        .count()
        .toStream()
        .mapValues(count -> count.toString())
        .to("counts");

    var streams = new KafkaStreams(builder.build(), config);
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
  }
}
