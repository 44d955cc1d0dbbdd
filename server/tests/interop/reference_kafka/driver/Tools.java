import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's tools in one JVM. Each input line is a class and its arguments, between tabs, or
 * "settle" to wait until all brokers know the changes so far. A tool reads three lines of input.
 */
final class Tools extends Scenario {
  public static void main(String[] arguments) {
    new Tools().execute(arguments[0], "tools");
    System.exit(0);
  }

  @Override
  void run() throws Exception {
    var status = new AtomicInteger();
    var hooks = new ArrayList<Runnable>();
    Exit.setExitProcedure((code, message) -> status.compareAndSet(0, code));
    Exit.setShutdownHookAdder((hookName, hook) -> hooks.add(hook));
    System.setErr(System.out);
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      if (line.equals("settle")) {
        settle();
        continue;
      }
      String[] words = line.split("\t");
      System.setIn(new ByteArrayInputStream("one\ntwo\nthree\n".getBytes()));
      try {
        Class.forName(words[0]).getMethod("main", String[].class)
            .invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
      } catch (ReflectiveOperationException error) {
        error.printStackTrace();
        status.set(1);
      }
      hooks.forEach(Runnable::run);
      hooks.clear();
      System.out.println("\nexit status " + status.getAndSet(0));
    }
  }
}
