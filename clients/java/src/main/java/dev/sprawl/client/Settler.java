package dev.sprawl.client;

import java.util.List;
import java.util.Map;
import java.util.Set;
import tools.jackson.databind.JsonNode;

/** Sends settlements. Those that arrive during a request form the next batch. */
final class Settler implements Runnable {
  private final Transport transport;
  private final Membership membership;
  private final Inbox inbox;
  private volatile SprawlException closeFailure;

  Settler(Transport transport, Membership membership, Inbox inbox) {
    this.transport = transport;
    this.membership = membership;
    this.inbox = inbox;
  }

  /** Returns the error that prevented settlements while closing, or null. */
  SprawlException closeFailure() {
    return closeFailure;
  }

  /** Makes the remaining settlements fail without a request. */
  void abort() {
    closeFailure = new SprawlException("the close timeout passed", null);
  }

  @Override
  public void run() {
    for (var due = inbox.awaitSettlements(); !due.isEmpty(); due = inbox.awaitSettlements()) {
      for (Map.Entry<Inbox.Batch, List<Message>> entry : due) {
        List<Message> messages = entry.getValue();
        for (int start = 0; start < messages.size(); start += Inbox.MAX_TOKENS) {
          int end = Math.min(messages.size(), start + Inbox.MAX_TOKENS);
          send(entry.getKey(), messages.subList(start, end));
          // A callback may have set the interrupt flag; only closing ends this thread.
          Thread.interrupted();
        }
        inbox.finishSettlements(messages);
      }
    }
  }

  private void send(Inbox.Batch batch, List<Message> messages) {
    if (closeFailure != null) {
      messages.forEach(message -> message.settled.completeExceptionally(closeFailure));
      return;
    }
    String action = batch.settlement().action();
    try {
      String path = Membership.path(batch.memberId()) + "/" + action;
      JsonNode result = transport.call("POST", path, batch.settlement().body(messages));
      Set<String> expired = Set.copyOf(Json.list(result.path("expired"), JsonNode::asString));
      messages.forEach(message -> message.settled.complete(!expired.contains(message.token())));
    } catch (SprawlException e) {
      if (membership.checkLost(batch.memberId(), e.status())) {
        messages.forEach(message -> message.settled.complete(false));
        return;
      }
      Threads.LOG.log(System.Logger.Level.WARNING,
          "cannot " + action + " " + messages.size() + " messages: " + e.getMessage());
      if (inbox.isClosed()) {
        closeFailure = e;
      }
      messages.forEach(message -> message.settled.completeExceptionally(e));
    }
  }
}
