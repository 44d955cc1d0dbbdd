package dev.sprawl.client;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/** The bearer token: a fixed one, or the cached result of a callback. */
final class TokenSource {
  private static final long CACHE_NANOS = TimeUnit.SECONDS.toNanos(60);

  private final Callable<String> provider;
  private String token;
  private long fetchedAt;
  private Future<String> pending;

  TokenSource(String token, Callable<String> provider) {
    this.token = token;
    this.provider = provider;
  }

  static String validate(String token) {
    if (!token.matches("[!-~]+")) {
      throw new IllegalArgumentException("a token must be printable ASCII without spaces");
    }
    return token;
  }

  /** Returns the token, or null for none. Calls the provider if the last is old or rejected. */
  synchronized Future<String> get(String rejected) {
    boolean recent = token != null && System.nanoTime() - fetchedAt < CACHE_NANOS;
    if (provider == null || recent && !token.equals(rejected)) {
      return CompletableFuture.completedFuture(token);
    }
    // On another thread, so that requests share one call and can stop waiting for it.
    if (pending == null || pending.isDone()) {
      pending = Threads.POOL.submit(() -> store(validate(provider.call().strip())));
    }
    return pending;
  }

  private synchronized String store(String fresh) {
    token = fresh;
    fetchedAt = System.nanoTime();
    return fresh;
  }
}
