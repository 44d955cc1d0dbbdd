import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;

/** Runs a file of SQL statements on a Flink cluster inside this process. */
public final class RunSql {
  public static void main(String[] args) throws Exception {
    var config = new Configuration();
    config.setString("parallelism.default", "2");
    // The sink commits its transactions when a checkpoint completes.
    config.setString("execution.checkpointing.interval", "2s");
    config.setString("rest.bind-address", "127.0.0.1");
    config.setString("jobmanager.bind-host", "127.0.0.1");
    config.setString("taskmanager.bind-host", "127.0.0.1");
    for (String option : List.of(args).subList(1, args.length)) {
      String[] pair = option.split("=", 2);
      config.setString(pair[0], pair[1]);
    }

    String script = Files.readString(Path.of(args[0]));
    for (String name : List.of("BOOTSTRAP_SERVERS", "REGISTRY_URL")) {
      script = script.replace("${" + name + "}", System.getenv(name));
    }
    var tables = TableEnvironment.create(config);
    for (String statement : script.split(";\\s*\n")) {
      tables.executeSql(statement).await();
    }
  }
}
