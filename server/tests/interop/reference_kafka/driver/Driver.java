import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** Prints a broker's transcript. Arguments: its address, a pattern of scenarios, and seeds. */
final class Driver {
  public static void main(String[] arguments) throws Exception {
    for (String seed : List.of(arguments).subList(2, arguments.length)) {
      var threads = new ArrayList<Thread>();
      Map.of("topics", new Topics(), "configs", new Configs(), "records", new Records(),
          "classic", new Groups("classic"), "consumer", new Groups("consumer"), "share", new Shares(),
          "transactions", new Transactions(), "users", new Users(), "acls", new Acls())
          .forEach((name, scenario) -> {
            if (name.matches(arguments[1])) {
              threads.add(new Thread(() -> scenario.execute(arguments[0], seed + "-" + name)));
            }
          });
      threads.forEach(Thread::start);
      for (Thread thread : threads) {
        thread.join();
      }
    }
    System.exit(0);
  }
}
