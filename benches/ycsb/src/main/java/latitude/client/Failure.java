package latitude.client;

import java.io.Serial;

/** The last error of a command. */
public final class Failure extends Exception {
  @Serial private static final long serialVersionUID = 1;

  private final String reason;
  private final boolean mayHaveApplied;

  Failure(String reason, boolean mayHaveApplied, Exception cause) {
    super(reason + ": " + cause.getMessage(), cause);
    this.reason = reason;
    this.mayHaveApplied = mayHaveApplied;
  }

  /** The node's reason, such as {@code KEY_EMPTY}, or else the status code of gRPC. */
  public String reason() {
    return reason;
  }

  /** Whether any attempt had an unknown outcome. */
  public boolean mayHaveApplied() {
    return mayHaveApplied;
  }
}
