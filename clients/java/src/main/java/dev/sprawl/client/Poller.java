package dev.sprawl.client;

import java.time.Duration;

/** Pulls messages while a receiver is waiting, and rejoins after a lost membership. */
final class Poller implements Runnable {
  /** Pull and decryption options. */
  record Options(Duration pollWait, Keyring keyring, boolean allowPlaintext) {}

  private final Transport transport;
  private final Membership membership;
  private final Inbox inbox;
  private final Options options;

  Poller(Transport transport, Membership membership, Inbox inbox, Options options) {
    this.transport = transport;
    this.membership = membership;
    this.inbox = inbox;
    this.options = options;
  }

  @Override
  public void run() {
    Backoff backoff = new Backoff();
    try {
      for (Inbox.Pull pull = inbox.beginPull(); pull != null; pull = inbox.beginPull()) {
        Problem problem = poll(pull);
        inbox.endPull();
        transport.outage().record(problem);
        if (problem == null) {
          backoff.reset();
        } else {
          Threads.LOG.log(System.Logger.Level.DEBUG, "retrying a pull: " + problem);
          inbox.awaitStop(backoff.nextNanos(problem.retryAfter()));
        }
      }
    } catch (SprawlException e) {
      inbox.fail(e);
    } catch (RuntimeException e) {
      inbox.fail(new SprawlException("the consumer stopped: " + e, e));
    } finally {
      inbox.endPull();
    }
  }

  /** Pulls once. Returns a temporary problem or null, and throws a permanent one. */
  private Problem poll(Inbox.Pull pull) {
    Membership.Session session = membership.current();
    if (session == null) {
      return rejoin();
    }
    String id = session.id();
    String path = Membership.path(id) + "/messages?max=" + pull.count()
        + "&wait=" + Json.duration(options.pollWait());
    var request = new Transport.Request("GET", path, null, BatchWriter.MEDIA_TYPE, null);
    Transport.Response response = transport.attempt(
        pull.prefetch() ? request.withHeader("Sprawl-Prefetch", "true") : request,
        options.pollWait().plus(transport.requestTimeout()));
    Problem problem = response.problem();
    if (problem == null) {
      inbox.add(pull, BatchReader.deliveries(response.body()).stream()
          .map(item -> new Message(item, id, inbox, options.keyring(), options.allowPlaintext()))
          .toList());
      if (membership.current() != session) {
        inbox.revoke(id);
      }
    } else if (!problem.retriable() && !membership.checkLost(id, problem.status())) {
      throw problem.toException();
    }
    return problem;
  }

  private Problem rejoin() {
    try {
      membership.join();
      return null;
    } catch (SprawlException e) {
      Problem problem = new Problem(e.status(), e.type(), e.detail(), false, Duration.ZERO, e);
      if (!problem.retriable()) {
        throw e;
      }
      return problem;
    }
  }
}
