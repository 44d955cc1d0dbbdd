import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** Prints a cluster's transcript. Arguments: its address, a pattern of scenarios, and a seed. */
final class Driver {
  public static void main(String[] arguments) throws Exception {
    run(arguments, Map.of("topics", new Topics(), "configs", new Configs(),
        "records", new Records(), "classic", new Groups("classic"),
        "consumer", new Groups("consumer"), "share", new Shares(),
        "transactions", new Transactions(), "users", new Users(), "acls", new Acls()));
    // Acls and Hidden both change the permissions of one user.
    run(arguments,
        Map.of("hidden", new Hidden(), "poison", new Poison(), "mixed", new Mixed(),
            "quotas", new Quotas()));
    System.exit(0);
  }

  private static void run(String[] arguments, Map<String, Scenario> scenarios)
      throws InterruptedException {
    var threads = new ArrayList<Thread>();
    scenarios.forEach((name, scenario) -> {
      if (name.matches(arguments[1])) {
        threads.add(new Thread(() -> scenario.execute(arguments[0], arguments[2] + "-" + name)));
      }
    });
    threads.forEach(Thread::start);
    for (Thread thread : threads) {
      thread.join();
    }
  }
}
