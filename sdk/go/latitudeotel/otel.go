// Package latitudeotel records the calls of a Latitude client in OpenTelemetry traces, by its
// conventions for database clients. A span has no error message, because a message can quote a key.
package latitudeotel

import (
	"context"
	"errors"
	"net"
	"strconv"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	latitude "latitude.invalid/sdk"
	"latitude.invalid/sdk/internal/tracing"
)

// Instrument records the later calls of all handles that share the client's connection. A nil
// provider means the global one.
func Instrument(client *latitude.Client, provider trace.TracerProvider) {
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	client.SetTracer(tracer{provider.Tracer("latitude")})
}

type tracer struct{ trace.Tracer }

func (t tracer) Request(ctx context.Context, operation, keyspace string) tracing.Span {
	namespace := trace.WithAttributes(attribute.String("db.namespace", keyspace))
	_, started := t.Start(ctx, operation+" "+keyspace, trace.WithSpanKind(trace.SpanKindClient), describe(operation), namespace)
	return span{started}
}

func (t tracer) Function(ctx context.Context, operation string) tracing.Span {
	_, started := t.Start(ctx, operation, describe(operation))
	return span{started}
}

func (t tracer) Run(ctx context.Context, operation string, number int) tracing.Span {
	_, started := t.Start(ctx, operation+" run", trace.WithAttributes(attribute.Int("latitude.run", number)))
	return span{started}
}

func describe(operation string) trace.SpanStartOption {
	return trace.WithAttributes(attribute.String("db.system.name", "latitude"), attribute.String("db.operation.name", operation))
}

type span struct{ trace.Span }

func (s span) Into(ctx context.Context) context.Context { return trace.ContextWithSpan(ctx, s.Span) }

func (s span) Traceparent() string {
	ids := s.SpanContext()
	if !ids.IsValid() {
		return ""
	}
	return "00-" + ids.TraceID().String() + "-" + ids.SpanID().String() + "-" + ids.TraceFlags().String()
}

func (s span) End(result *tracing.Result) {
	if result != nil && s.IsRecording() {
		s.record(result)
	}
	s.Span.End()
}

func (s span) record(result *tracing.Result) {
	s.SetAttributes(attribute.Int("latitude.retries", max(result.Attempts-1, 0)))
	if host, digits, err := net.SplitHostPort(result.Address); err == nil {
		port, _ := strconv.Atoi(digits) // The client has connected to this port.
		s.SetAttributes(attribute.String("server.address", host), attribute.Int("server.port", port))
		s.SetAttributes(attribute.String("network.peer.address", host), attribute.Int("network.peer.port", port))
		s.SetAttributes(attribute.Int64("latitude.node", int64(result.Node)))
	}
	s.setKnown("latitude.level.asked", result.LevelAsked)
	s.setKnown("latitude.level.given", result.LevelGiven)
	s.setKnown("latitude.region", result.Region)
	for name, spent := range result.Stages {
		s.SetAttributes(attribute.Int64("latitude.stage."+name+"_us", spent.Microseconds()))
	}
	if result.Err == nil {
		return
	}
	reason := "_OTHER"
	if failure, ok := errors.AsType[*latitude.Error](result.Err); ok {
		reason = string(failure.Reason)
		s.setKnown("db.response.status_code", reason)
	}
	s.setKnown("error.type", reason)
	s.SetStatus(codes.Error, "")
}

func (s span) setKnown(name, value string) {
	if value != "" {
		s.SetAttributes(attribute.String(name, value))
	}
}
