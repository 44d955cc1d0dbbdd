import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

/** Formats and runs a cluster in one JVM. Each argument is the properties file of a broker. */
final class Brokers {
  public static void main(String[] files) throws Exception {
    String cluster = "--cluster-id=" + Uuid.randomUuid();
    for (String file : files) {
      StorageTool.execute(new String[] {"format", cluster, "--config=" + file}, System.out);
      var server = new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(file)), Time.SYSTEM);
      // A start waits for a majority of the controllers.
      new Thread(() -> {
        server.startup();
        System.out.println("started " + file);
      }).start();
    }
    // The input ends when the tests do, even if they crash.
    System.in.readAllBytes();
    Runtime.getRuntime().halt(0);
  }
}
