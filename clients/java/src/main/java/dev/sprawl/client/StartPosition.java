package dev.sprawl.client;

import java.time.Instant;

/** The position at which a new subscription or group starts, or to which one seeks. */
public final class StartPosition {
  /** The oldest retained message. */
  public static final StartPosition EARLIEST = new StartPosition("earliest");

  /** The next message to be published. */
  public static final StartPosition LATEST = new StartPosition("latest");

  final Object json;

  private StartPosition(Object json) {
    this.json = json;
  }

  /** Returns an offset, which applies to every partition. */
  public static StartPosition offset(long offset) {
    return new StartPosition(offset);
  }

  /** Returns the first message stored at or after a time. */
  public static StartPosition time(Instant time) {
    return new StartPosition(time.toString());
  }
}
