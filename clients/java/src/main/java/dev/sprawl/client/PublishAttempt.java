package dev.sprawl.client;

import java.time.Duration;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionService;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Future;
import java.util.function.BooleanSupplier;

/** One attempt of a lane: a request for each part of its messages, all at once. */
final class PublishAttempt {
  /** The messages that go to one node, and their request. */
  record Part(int node, List<PendingMessage> messages, Transport.Request request) {}

  /** The outcomes of a part's messages; {@code response} is null if an exception replaced it. */
  record Answer(Part part, Transport.Response response, List<BatchReader.Outcome> outcomes) {
    /** Returns the longest wait that the response or one of its results asks for. */
    Duration retryAfter() {
      Duration longest = response == null ? Duration.ZERO : response.retryAfter();
      for (BatchReader.Outcome outcome : outcomes) {
        if (outcome.problem() != null && outcome.problem().retryAfter().compareTo(longest) > 0) {
          longest = outcome.problem().retryAfter();
        }
      }
      return longest;
    }
  }

  private final Transport transport;
  private final List<Part> parts;
  private final Duration timeout;
  private final BooleanSupplier aborted;
  private final CompletionService<Answer> answers = new ExecutorCompletionService<>(Threads.POOL);
  private final Map<Future<Answer>, Part> open = new HashMap<>();

  PublishAttempt(Transport transport, List<Part> parts, Duration timeout, BooleanSupplier aborted) {
    this.transport = transport;
    this.parts = parts;
    this.timeout = timeout;
    this.aborted = aborted;
  }

  /** Returns the next answer that arrives. Call it once for each part. */
  Answer next() {
    if (parts.size() == 1) {
      return send(parts.getFirst());
    }
    if (open.isEmpty()) {
      parts.forEach(part -> open.put(answers.submit(() -> send(part)), part));
    }
    Future<Answer> future = awaitOrCancel();
    Part part = open.remove(future);
    return switch (future.state()) {
      case SUCCESS -> future.resultNow();
      case FAILED -> unknown(part, future.exceptionNow());
      default -> unknown(part, new SprawlException("the request was cancelled", null));
    };
  }

  /** Waits for a request to end. After an abort, it cancels one instead. */
  private Future<Answer> awaitOrCancel() {
    while (!aborted.getAsBoolean()) {
      try {
        return answers.take();
      } catch (InterruptedException e) {
        // An abort also sets `aborted`, but the callback of an earlier part does not.
        Threads.LOG.log(System.Logger.Level.DEBUG, "ignored an interrupt of a producer thread");
      }
    }
    Future<Answer> future = open.keySet().iterator().next();
    future.cancel(true);
    return future;
  }

  private Answer send(Part part) {
    int count = part.messages().size();
    try {
      Transport.Response response = transport.attempt(part.node(), part.request(), timeout);
      if (response.problem() == null) {
        return new Answer(part, response, results(response, count));
      }
      return new Answer(part, response, failures(count, response.problem()));
    } catch (RuntimeException e) {
      return unknown(part, e);
    }
  }

  private List<BatchReader.Outcome> results(Transport.Response response, int count) {
    boolean nodeFailed = true;
    try {
      List<BatchReader.Outcome> outcomes = BatchReader.results(response.body(), count);
      nodeFailed = outcomes.stream().allMatch(o -> o.problem() != null && o.problem().nodeFailed());
      return outcomes;
    } finally {
      if (nodeFailed) {
        transport.failOver(response.node());
      }
    }
  }

  private static Answer unknown(Part part, Throwable cause) {
    Problem problem = Problem.local(String.valueOf(cause.getMessage()), false, cause);
    return new Answer(part, null, failures(part.messages().size(), problem));
  }

  private static List<BatchReader.Outcome> failures(int count, Problem problem) {
    return Collections.nCopies(count, new BatchReader.Outcome(null, problem));
  }
}
