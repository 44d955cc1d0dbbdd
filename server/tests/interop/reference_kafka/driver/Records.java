import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Codecs, timestamp bounds, searches for offsets, and deletion of records. */
final class Records extends Scenario {
  private static final long BASE = 1_700_000_000_000L;

  @Override
  void run() throws Exception {
    create(name, 1, Map.of("retention.ms", "-1"));
    search("empty");
    for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
      var producer = producer("root", "compression.type", codec);
      for (int i = 0; i < 3; i++) {
        var texts = Arrays.asList(null, "", "text" + i);
        var record =
            new ProducerRecord<>(name, 0, BASE + random.nextInt(100), pick(texts), pick(texts));
        record.headers().add("h", null).add("h", new byte[] {(byte) i});
        step("send " + codec, () -> producer.send(record));
      }
    }
    var records = read("read_uncommitted");
    records.forEach(r -> step("fetch",
        () -> Arrays.asList(r.offset(), r.timestamp(), r.key(), r.value(), r.headers())));
    step("leader epoch", () -> records.get(0).leaderEpoch());
    step("listed leader epoch", () -> admin.listOffsets(Map.of(first, OffsetSpec.latest()))
        .partitionResult(first).get().leaderEpoch());
    search("full");
    for (long before : List.of(random.nextLong(1, 15), 99L, -2L, 0L, -1L)) {
      step("delete before " + before,
          () -> admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(before)))
              .lowWatermarks().get(first).get().lowWatermark());
    }
    create(name + "-bounds", 1, Map.of("message.timestamp.before.max.ms", "7200000",
        "message.timestamp.after.max.ms", "7200000"));
    var producer = producer("root");
    for (int hours : List.of(-1, 1, -3, 3)) {
      long time = System.currentTimeMillis() + hours * 3_600_000L;
      step("send at hour " + hours,
          () -> producer.send(new ProducerRecord<>(name + "-bounds", 0, time, "k", "v")));
    }
  }

  private void search(String label) {
    for (var spec : List.of(OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.maxTimestamp(),
        OffsetSpec.earliestLocal(), OffsetSpec.latestTiered(), OffsetSpec.earliestPendingUpload(),
        OffsetSpec.forTimestamp(BASE + random.nextInt(100)), OffsetSpec.forTimestamp(BASE + 100))) {
      step(label + " " + spec.getClass().getSimpleName(), () -> {
        var found = admin.listOffsets(Map.of(first, spec)).partitionResult(first).get();
        return found.offset() + " at " + found.timestamp();
      });
    }
  }
}
