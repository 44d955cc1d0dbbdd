import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;

/** Runs Kafka's tools in one JVM. Each input line is a class and its arguments, between tabs. */
final class Tools {
  public static void main(String[] arguments) throws Exception {
    var status = new java.util.concurrent.atomic.AtomicInteger();
    org.apache.kafka.common.utils.Exit.setExitProcedure(
        (code, message) -> status.compareAndSet(0, code));
    System.setErr(System.out);
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split("\t");
      try {
        Class.forName(words[0]).getMethod("main", String[].class)
            .invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
      } catch (ReflectiveOperationException error) {
        error.printStackTrace();
        status.set(1);
      }
      System.out.println("\nexit status " + status.getAndSet(0));
    }
    System.exit(0);
  }
}
