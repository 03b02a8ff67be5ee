package latitude

import (
	"cmp"
	"context"
	"errors"

	"latitude.invalid/sdk/internal/tracing"
	pb "latitude.invalid/sdk/latitudepb"
)

var errPanicked = errors.New("the function has panicked")

// SetTracer is the hook of the module latitudeotel. Use its Instrument instead.
func (c *Client) SetTracer(tracer tracing.Tracer) { c.nodes.tracer.Store(&tracer) }

// A requestTrace is the span of one request. It is nil without tracing.
type requestTrace struct {
	span   tracing.Span
	result tracing.Result
	// It is nil for a rate limit.
	command *pb.Command
}

func (c *Client) traceRequest(ctx context.Context, operation, keyspace string) *requestTrace {
	tracer := c.nodes.tracer.Load()
	if tracer == nil {
		return nil
	}
	return &requestTrace{span: (*tracer).Request(ctx, operation, cmp.Or(keyspace, "default"))}
}

// traceCommand starts the span of a command, and adds its context to the command.
func (c *Client) traceCommand(ctx context.Context, command *pb.Command) *requestTrace {
	// The client sends joins and renewals on its own.
	if c.nodes.tracer.Load() == nil || command.GetJoin() != nil || command.GetRenewLock() != nil {
		return nil
	}
	message, keyspace := command.ProtoReflect(), command.Keyspace
	operation := message.WhichOneof(message.Descriptor().Oneofs().ByName("operation")).Name()
	if operation == "lock" || operation == "unlock" {
		keyspace = cmp.Or(keyspace, locksKeyspace)
	}
	t := c.traceRequest(ctx, string(operation), keyspace)
	t.command, t.result.LevelAsked = command, string(nameOf(levels, command.Level))
	command.Traceparent, command.ReportStages = cmp.Or(command.Traceparent, t.span.Traceparent()), t.span.IsRecording()
	return t
}

func (t *requestTrace) onAttempt(l *link) {
	if t != nil {
		t.result.Attempts++
		t.result.Address, t.result.Node = l.conn.address, l.node
	}
}

func (t *requestTrace) end(reply *pb.Reply, err error) {
	if t == nil {
		return
	}
	result := &t.result
	if raw := reply.GetReceipt(); raw != nil {
		receipt := receiptOf(raw)
		result.Node, result.Region, result.LevelGiven, result.Stages = receipt.Node, receipt.Region, string(receipt.Level), receipt.Stages()
		// After the fallback of a write, the receipt knows only the weaker level.
		if t.command.Level == pb.Level_LEVEL_UNSPECIFIED {
			result.LevelAsked = string(nameOf(levels, raw.LevelAsked))
		}
	}
	result.Err = err
	t.span.End(result)
}

// A functionTrace starts the spans of the runs of a function. It is nil without tracing.
type functionTrace struct {
	tracer    tracing.Tracer
	operation string
	runs      int
	// It is nil between runs.
	run tracing.Span
}

// traceFunction encloses all runs of a function in a span.
func (c *Client) traceFunction(ctx context.Context, operation string, runAll func(context.Context, *functionTrace) error) error {
	tracer := c.nodes.tracer.Load()
	if tracer == nil {
		return runAll(ctx, nil)
	}
	t := &functionTrace{tracer: *tracer, operation: operation}
	span, err := t.tracer.Function(ctx, operation), errPanicked
	defer func() {
		t.endRun()
		span.End(&tracing.Result{Attempts: t.runs, Err: err})
	}()
	err = runAll(span.Into(ctx), t)
	return err
}

func (t *functionTrace) startRun(ctx context.Context, tx *Tx) {
	if t != nil {
		t.runs++
		t.run = t.tracer.Run(ctx, t.operation, t.runs)
		tx.traceSpan = t.run
	}
}

func (t *functionTrace) endRun() {
	if t != nil && t.run != nil {
		t.run.End(nil)
		t.run = nil
	}
}

// inRun makes requests children of the run. The function's own context does not contain the run.
func (tx *Tx) inRun(ctx context.Context) context.Context {
	if tx.traceSpan == nil {
		return ctx
	}
	return tx.traceSpan.Into(ctx)
}
