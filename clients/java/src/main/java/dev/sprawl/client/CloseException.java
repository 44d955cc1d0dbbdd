package dev.sprawl.client;

/** A close that reached its deadline, with the work that it left undone. */
public final class CloseException extends SprawlException {
  private static final long serialVersionUID = 1L;

  private final long unsent;
  private final long unsettled;

  CloseException(long unsent, long unsettled) {
    super("close timed out with " + unsent + " unconfirmed and " + unsettled
        + " unsettled messages", null);
    this.unsent = unsent;
    this.unsettled = unsettled;
  }

  /** Returns the number of queued messages that failed. Their futures have the outcomes. */
  public long unsent() {
    return unsent;
  }

  /** Returns the number of messages with an unfinished handler or an unconfirmed settlement. */
  public long unsettled() {
    return unsettled;
  }
}
