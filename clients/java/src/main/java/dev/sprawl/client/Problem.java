package dev.sprawl.client;

import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.regex.Pattern;
import javax.net.ssl.SSLException;

/** A failed attempt. Status 0 means no response; {@code refused} means that it had no effect. */
record Problem(
    int status, String type, String detail, boolean refused, Duration retryAfter, Throwable cause) {
  static final int UNAUTHORIZED = 401;
  static final int NOT_FOUND = 404;
  static final int PRECONDITION_FAILED = 412;
  static final int TOO_LARGE = 413;
  static final int THROTTLED = 429;
  // decrypt_error is the alert for a bad signature, as from another CA of the same name.
  private static final Pattern CERTIFICATE_ALERT =
      Pattern.compile("fatal alert: (\\w*certificate|unknown_ca|decrypt_error)");

  /** Returns whether either side rejected a certificate, which waiting does not fix. */
  static boolean untrusted(Throwable cause) {
    boolean alert = cause instanceof SSLException
        && CERTIFICATE_ALERT.matcher(String.valueOf(cause.getMessage())).find();
    return alert || cause instanceof CertificateException
        || cause != null && untrusted(cause.getCause());
  }

  static Problem local(String detail, boolean refused, Throwable cause) {
    return new Problem(0, "", detail, refused, Duration.ZERO, cause);
  }

  /** Returns whether another node may do better. */
  boolean nodeFailed() {
    return status == 0 || status == 502 || status == 503 || status == 504;
  }

  boolean retriable() {
    return nodeFailed() && !untrusted(cause) || status == 408 || status == THROTTLED;
  }

  Problem because(String reason) {
    return new Problem(status, type, reason + "; " + detail, refused, retryAfter, cause);
  }

  SprawlException toException() {
    return new SprawlException(toString(), status, type, detail, cause);
  }

  @Override
  public String toString() {
    return status == 0 ? detail : detail + " (HTTP " + status + ")";
  }
}
