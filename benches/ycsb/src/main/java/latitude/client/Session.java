package latitude.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Deadline;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.security.SecureRandom;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import latitude.v1.Command;
import latitude.v1.Error;
import latitude.v1.HelloRequest;
import latitude.v1.LatitudeGrpc;
import latitude.v1.LatitudeGrpc.LatitudeBlockingStub;
import latitude.v1.OperationId;
import latitude.v1.Outcome;
import latitude.v1.Reply;

/**
 * Sends commands to one node without TLS. It gives each write an id, retries safely, and carries
 * the session's token from each reply to the next command. Each thread needs its own.
 */
public final class Session implements AutoCloseable {
  // A node can return DEADLINE_EXCEEDED while the client still has time to retry.
  private static final Set<Code> TEMPORARY =
      Set.of(Code.UNAVAILABLE, Code.ABORTED, Code.RESOURCE_EXHAUSTED, Code.DEADLINE_EXCEEDED);
  private static final long TIMEOUT_SECONDS = 10;
  private static final long PAUSE_MS = 50;
  private static final int REPLY_BYTES_MAX = 20 << 20;
  // A timestamp has a counter in these bits, and milliseconds above them.
  private static final int COUNTER_BITS = 22;

  private final ManagedChannel channel;
  private final LatitudeBlockingStub node;
  private final ByteString client;
  private ByteString token = ByteString.EMPTY;
  private long sequence;
  private long birth;
  // The cluster's time in a reply, or 0, and the local time at which it arrived.
  private long clock;
  private long receivedNanos = System.nanoTime();

  /** It connects to {@code HOST:PORT} at the first command. */
  public Session(String address) {
    channel =
        Grpc.newChannelBuilder(address, InsecureChannelCredentials.create())
            .maxInboundMessageSize(REPLY_BYTES_MAX)
            .build();
    node = LatitudeGrpc.newBlockingStub(channel);
    byte[] random = new byte[16];
    new SecureRandom().nextBytes(random);
    client = ByteString.copyFrom(random);
  }

  /** Sends a command that changes nothing. */
  public Reply read(Command.Builder command) throws Failure, InterruptedException {
    return execute(command.clone(), false);
  }

  /** Sends a write, which applies at most once. */
  public Reply write(Command.Builder command) throws Failure, InterruptedException {
    return execute(command.clone().clearId().setIdReplaceable(true), true);
  }

  @Override
  public void close() {
    channel.shutdownNow();
  }

  private Reply execute(Command.Builder command, boolean isWrite)
      throws Failure, InterruptedException {
    Deadline deadline = Deadline.after(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    LatitudeBlockingStub call = node.withDeadline(deadline);
    command.setToken(token);
    boolean mayHaveApplied = false;
    boolean needsClock = clock == 0;
    while (true) {
      try {
        if (isWrite && !command.hasId()) {
          if (needsClock) {
            observeClock(call.hello(HelloRequest.getDefaultInstance()).getClock());
          }
          command.setId(newId());
        }
        Reply reply = call.execute(command.build());
        token = reply.getToken();
        observeClock(reply.getClock());
        return reply;
      } catch (StatusRuntimeException failed) {
        Error error = details(failed);
        // Without an id, it was the request for the clock that failed.
        mayHaveApplied |= command.hasId() && error.getOutcome() != Outcome.OUTCOME_NOT_APPLIED;
        if (error.getReason().equals("ID_BEHIND") && !mayHaveApplied) {
          command.clearId().setIdReplaceable(false);
          needsClock = true;
          continue;
        }
        if (mayHaveApplied) {
          command.setIdReplaceable(false);
        }
        Code code = failed.getStatus().getCode();
        long pauseMs = Math.max(error.getRetryAfterMs(), PAUSE_MS);
        if (!TEMPORARY.contains(code) || pauseMs > deadline.timeRemaining(TimeUnit.MILLISECONDS)) {
          String reason = error.getReason().isEmpty() ? code.name() : error.getReason();
          throw new Failure(reason, mayHaveApplied, failed);
        }
        Thread.sleep(pauseMs);
      }
    }
  }

  private OperationId newId() {
    birth = Math.max(birth, now()) + 1;
    sequence++;
    return OperationId.newBuilder()
        .setBirth(birth)
        .setClient(client)
        .setSequence(sequence)
        .setAnsweredBelow(sequence)
        .build();
  }

  /** The cluster's time: the clock of a reply, plus the time since that reply. */
  private long now() {
    long elapsedMs = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - receivedNanos);
    return clock + (elapsedMs << COUNTER_BITS);
  }

  /** A late reply does not set the time back. */
  private void observeClock(long seen) {
    if (seen > now()) {
      clock = seen;
      receivedNanos = System.nanoTime();
    }
  }

  /** The node's error. It is empty if the failure comes from gRPC itself or from a proxy. */
  private static Error details(StatusRuntimeException failed) {
    com.google.rpc.Status status = StatusProto.fromThrowable(failed);
    try {
      boolean hasDetails = status != null && status.getDetailsCount() > 0;
      return hasDetails ? status.getDetails(0).unpack(Error.class) : Error.getDefaultInstance();
    } catch (InvalidProtocolBufferException _) {
      return Error.getDefaultInstance();
    }
  }
}
