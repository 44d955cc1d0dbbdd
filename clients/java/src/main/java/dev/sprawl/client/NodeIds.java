package dev.sprawl.client;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** Records which node answers at each of a client's URLs. A URL is given by its index. */
final class NodeIds {
  /** Time for which no messages are routed to a URL that has failed. */
  private static final long PAUSE_NANOS = TimeUnit.SECONDS.toNanos(30);

  private final String[] ids;
  private final long[] notBefore;

  NodeIds(int urls) {
    ids = new String[urls];
    notBefore = new long[urls];
    Arrays.fill(notBefore, System.nanoTime());
  }

  /** Returns a URL for each known node. */
  synchronized Map<String, Integer> urls() {
    Map<String, Integer> urls = new HashMap<>();
    for (int url = 0; url < ids.length; url++) {
      if (ids[url] != null) {
        urls.put(ids[url], url);
      }
    }
    return urls;
  }

  /** Returns the URLs whose node is unknown, except those that have failed recently. */
  synchronized List<Integer> unknown() {
    List<Integer> unknown = new ArrayList<>();
    for (int url = 0; url < ids.length; url++) {
      if (ids[url] == null && !isPaused(url)) {
        unknown.add(url);
      }
    }
    return unknown;
  }

  /** Records the node of a URL, unless the URL has failed recently. */
  synchronized void learn(int url, String id) {
    if (!isPaused(url)) {
      ids[url] = id;
    }
  }

  /** Stops the routing to a URL that has failed. */
  synchronized void forget(int url) {
    ids[url] = null;
    notBefore[url] = System.nanoTime() + PAUSE_NANOS;
  }

  private boolean isPaused(int url) {
    return System.nanoTime() - notBefore[url] < 0;
  }
}
