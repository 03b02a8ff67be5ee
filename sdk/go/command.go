package latitude

import (
	"cmp"
	"slices"

	pb "latitude.invalid/sdk/latitudepb"
)

// The feature level of Touch, Persist, Edit, GetPart and Commit.
const editFeatureLevel = 6

// The feature level of a condition on a span.
const spanFeatureLevel = 7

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
	case *pb.Command_CompareAndSet, *pb.Command_Transact, *pb.Command_Commit, *pb.Command_CounterReset:
		return true
	case *pb.Command_CounterAdd:
		return operation.CounterAdd.Least != nil || operation.CounterAdd.Most != nil
	}
	return false
}

// mayTakeLong is true for a read of several ranges at one moment, and for a commit with a span, whose
// leader may have to walk over many deletions.
func mayTakeLong(command *pb.Command) bool {
	if command.Moment != nil || featureLevelOf(command) == spanFeatureLevel {
		return true
	}
	scan := cmp.Or(command.GetScan(), command.GetQuery().GetScan())
	mayBeStrict := command.Level == pb.Level_LEVEL_UNSPECIFIED || command.Level == pb.Level_LEVEL_STRICT
	return scan.GetSnapshot() || scan.GetFullPage() && mayBeStrict
}

// featureLevelOf returns the feature level that a node needs for the command, or 0 for any node.
func featureLevelOf(command *pb.Command) uint32 {
	switch operation := command.Operation.(type) {
	case *pb.Command_Touch, *pb.Command_Persist, *pb.Command_Edit, *pb.Command_GetPart:
		return editFeatureLevel
	case *pb.Command_Commit:
		if slices.ContainsFunc(operation.Commit.Conditions, func(item *pb.CommitCondition) bool { return item.Condition.GetSpan() != nil }) {
			return spanFeatureLevel
		}
		return editFeatureLevel
	case *pb.Command_Transact:
		if slices.ContainsFunc(operation.Transact.Writes, func(write *pb.TransactWrite) bool { return write.GetEdit() != nil }) {
			return editFeatureLevel
		}
	}
	return 0
}
