package latitude

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"

	pb "latitude.invalid/sdk/latitudepb"
)

// ErrUnknownOutcome matches the error of a write that may have been applied, or may still be.
// Another call is another write, so read first.
var ErrUnknownOutcome = errors.New("the write may have been applied")

// A Reason is the stable cause of an [Error]. It is also a target for [errors.Is]:
//
//	errors.Is(err, latitude.Reason("KEYSPACE_UNKNOWN"))
type Reason string

func (r Reason) Error() string { return string(r) }

const (
	// ErrClosed means that the client or the watcher is closed.
	ErrClosed Reason = "CLIENT_CLOSED"
	// ErrLockHeld means that [Client.TryLock] found the lock taken.
	ErrLockHeld Reason = "LOCK_HELD"
	// ErrLockLost means that a lock has expired or was removed, so another client may hold it.
	ErrLockLost Reason = "LOCK_LOST"
	// ErrSessionReset means that the client has given up the session in which the call began. Later
	// calls use a new session, which may miss earlier writes.
	ErrSessionReset Reason = "SESSION_RESET"
	// ErrOutOfBounds means that an add in [Client.Transaction] would leave its bounds.
	ErrOutOfBounds Reason = "OUT_OF_BOUNDS"
)

// An Outcome is the effect of a call that has failed.
type Outcome string

const (
	// NotApplied means that the call had no effect.
	NotApplied Outcome = "NOT_APPLIED"
	// Unknown means that the write may have been applied, or may still be.
	Unknown Outcome = "UNKNOWN"
)

// Error is the type of the errors of all calls. If the call was cancelled or ran out of time,
// the error also matches [context.Canceled] or [context.DeadlineExceeded].
type Error struct {
	Reason  Reason
	Outcome Outcome
	// Message is for people, and can change.
	Message string
	// KeyspaceFull is true if the reason is VALUE_TOO_LARGE because the keyspace is above its size
	// limit, so that a smaller value may fail too.
	KeyspaceFull bool
	cause        error
}

func (e *Error) Error() string {
	text := fmt.Sprintf("latitude: %s: %s", e.Reason, e.Message)
	if e.Outcome == Unknown {
		return fmt.Sprintf("%s (%s)", text, ErrUnknownOutcome)
	}
	return text
}

// Is matches the error's [Reason], and [ErrUnknownOutcome] if the outcome is unknown.
func (e *Error) Is(target error) bool {
	return target == e.Reason || target == ErrUnknownOutcome && e.Outcome == Unknown
}

// Unwrap returns the error of the context, if that has ended the call.
func (e *Error) Unwrap() error { return e.cause }

// BlocksSession reports whether no node could serve the session of a failed call. To go on without
// that session's guarantees, repeat the call in a new [Client.Session], and replace the stored token.
func BlocksSession(err error) bool {
	var failed *Error
	return errors.As(err, &failed) && (blocksSession(string(failed.Reason)) || failed.Reason == ErrSessionReset)
}

func blocksSession(reason string) bool {
	switch reason {
	case "REPLICA_BEHIND", "NOT_FOLDED", "TOKEN_FROM_FUTURE", "TOKEN_FOREIGN", "TOKEN_INVALID":
		return true
	}
	return false
}

func newError(reason Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Outcome: NotApplied, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) *Error {
	return newError("ARGUMENT_INVALID", format, args...)
}

// rejected is the error for a failure that no retry can correct.
func rejected(failure *pb.Error) *Error {
	return &Error{Reason: Reason(failure.Reason), Outcome: NotApplied, Message: failure.Message, KeyspaceFull: failure.KeyspaceFull}
}

// gaveUp is the error of a call that was cancelled or has no time left. last may be nil.
func gaveUp(ctx context.Context, last *pb.Error) *Error {
	if ctx.Err() == context.Canceled {
		err := newError("CANCELLED", "%v", context.Cause(ctx))
		err.cause = context.Canceled
		return err
	}
	err := newError("DEADLINE_EXCEEDED", "the deadline has passed")
	if last != nil {
		err = rejected(last)
	}
	err.cause = context.DeadlineExceeded
	return err
}

// unfinished is the error of a call that has failed after it had an effect. err may be nil.
func unfinished(err error, progress string) error {
	if failed, ok := errors.AsType[*Error](err); ok {
		return &Error{failed.Reason, Unknown, failed.Message + ": " + progress, failed.KeyspaceFull, failed.cause}
	}
	return err
}

// unsent is the failure of an attempt that has not reached a node.
func unsent(format string, args ...any) *pb.Error {
	failure := unanswered(format, args...)
	failure.Outcome = pb.Outcome_OUTCOME_NOT_APPLIED
	return failure
}

// refusal is a permanent failure that the client finds itself.
func refusal(reason Reason, message string) *pb.Error {
	return &pb.Error{Reason: string(reason), Message: message, Outcome: pb.Outcome_OUTCOME_NOT_APPLIED}
}

// sessionReset is the failure of a call that began in a session that the client has given up.
func sessionReset() *pb.Error {
	return refusal(ErrSessionReset, "the client has given up the session of this call, because no node could serve it: "+
		"later calls use a new session, which may miss earlier writes")
}

// overloaded is the failure of an attempt for which the client has no room.
func overloaded(message string) *pb.Error {
	failure := unsent("%s", message)
	failure.Code, failure.Reason = int32(codes.ResourceExhausted), "TOO_MANY_REQUESTS"
	return failure
}

// unanswered is the failure of an attempt that a node may have received.
func unanswered(format string, args ...any) *pb.Error {
	return &pb.Error{
		Code:    int32(codes.Unavailable),
		Reason:  "UNREACHABLE",
		Message: fmt.Sprintf(format, args...),
		Outcome: pb.Outcome_OUTCOME_UNKNOWN,
	}
}

func isTemporary(failure *pb.Error) bool {
	switch codes.Code(failure.Code) {
	case codes.Unavailable, codes.Aborted, codes.ResourceExhausted, codes.DeadlineExceeded:
		return true
	}
	// Another node may accept a token that is ahead of this one's clock.
	return failure.Reason == "TOKEN_FROM_FUTURE"
}

// isOfTheNode reports whether all calls should leave the node.
func isOfTheNode(failure *pb.Error) bool {
	return failure.Reason == "SHUTTING_DOWN" || failure.Reason == "CLOCK_UNSYNCED"
}

// isOfTheReplica reports whether another node may serve this command at once.
func isOfTheReplica(failure *pb.Error) bool {
	switch failure.Reason {
	case "REPLICA_BEHIND", "TOKEN_FROM_FUTURE", "NOT_ORIGIN", "REPLICA_QUARANTINED":
		return true
	}
	return false
}

// explains reports whether an earlier failure of a call is the likely cause of a later one.
func explains(earlier, later *pb.Error) bool {
	if lacksRoom(earlier) {
		return isOfTheNode(later) || isOfTheReplica(later)
	}
	return blocksSession(earlier.Reason) && (later.Reason == "UNREACHABLE" || later.Reason == "DEADLINE_EXCEEDED")
}

func lacksQuorum(failure *pb.Error) bool {
	return failure.Reason == "NO_QUORUM" || failure.Reason == "NO_LEADER"
}

func isOverload(failure *pb.Error) bool {
	return failure.Reason == "TOO_MANY_REQUESTS"
}

func lacksRoom(failure *pb.Error) bool {
	return failure.Reason == "DISK_FULL" || failure.Reason == "UNFOLDED_QUOTA"
}
