package latitude

import (
	"cmp"
	"slices"

	pb "latitude.invalid/sdk/latitudepb"
)

func isWrite(command *pb.Command) bool {
	switch command.Operation.(type) {
	case *pb.Command_Get, *pb.Command_GetMany, *pb.Command_GetPart, *pb.Command_Scan, *pb.Command_Query, *pb.Command_Join:
		return false
	}
	return true
}

// isConditional reports whether a write needs the log in a keyspace of any type.
func isConditional(command *pb.Command) bool {
	switch operation := command.Operation.(type) {
	case *pb.Command_CompareAndSet, *pb.Command_Transact, *pb.Command_Commit, *pb.Command_CounterReset,
		*pb.Command_PutKeepingExpiry, *pb.Command_CompareAndSetKeepingExpiry:
		return true
	case *pb.Command_CounterAdd:
		return operation.CounterAdd.Least != nil || operation.CounterAdd.Most != nil
	}
	return false
}

// mayTakeLong is true for a read of several ranges at one moment, for the deletion of a prefix, and
// for a commit with a span, whose leader may have to walk over many deletions.
func mayTakeLong(command *pb.Command) bool {
	isSpan := func(item *pb.CommitCondition) bool { return item.Condition.GetSpan() != nil }
	if command.Moment != nil || command.GetDeletePrefix() != nil || slices.ContainsFunc(command.GetCommit().GetConditions(), isSpan) {
		return true
	}
	scan := cmp.Or(command.GetScan(), command.GetQuery().GetScan())
	mayBeStrict := command.Level == pb.Level_LEVEL_UNSPECIFIED || command.Level == pb.Level_LEVEL_STRICT
	return scan.GetSnapshot() || scan.GetFullPage() && mayBeStrict
}
