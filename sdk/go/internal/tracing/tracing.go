// Package tracing connects the client to the module latitudeotel, so that the client does not
// depend on OpenTelemetry.
package tracing

import (
	"context"
	"time"
)

// A Tracer starts spans below the span of a context.
type Tracer interface {
	Request(ctx context.Context, operation, keyspace string) Span
	// Function starts the span of Transaction or Read, and Run that of one run of its function.
	Function(ctx context.Context, operation string) Span
	Run(ctx context.Context, operation string, number int) Span
}

// A Span is a span that has started.
type Span interface {
	// Into makes this span the current one of a context.
	Into(ctx context.Context) context.Context
	Traceparent() string
	IsRecording() bool
	// End ends the span. The result of a run is nil.
	End(result *Result)
}

// A Result describes a call that has ended. A zero field is unknown.
type Result struct {
	Attempts               int
	Address, Region        string
	Node                   uint32
	LevelAsked, LevelGiven string
	Stages                 map[string]time.Duration
	Err                    error
}
