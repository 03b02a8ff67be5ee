package latitudeotel

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	latitude "latitude.invalid/sdk"
	"latitude.invalid/sdk/latitudetest"
)

const traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

// A scene has a client with tracing, and one without.
type scene struct {
	node      latitudetest.Node
	db, plain *latitude.Client
}

func TestSpans(t *testing.T) {
	if os.Getenv("LATITUDE_BIN") == "" {
		t.Skip("needs LATITUDE_BIN")
	}
	node, patient := latitudetest.Start(t), latitude.Timeout(time.Minute)
	s := scene{node, node.Connect(t, patient), node.Connect(t, patient)}
	t.Run("a request has its levels, node, retries and stages", s.requests)
	t.Run("a function has a child for each run", s.functions)
	t.Run("a failure has only its reason", s.failures)
	t.Run("only a sampled span or a full receipt requests stages", s.sampling)
	t.Run("the slow log names the span or the given traceparent", s.slowLog)
}

func (s scene) requests(t *testing.T) {
	must(s.plain.CreateKeyspace(t.Context(), "likes", latitude.KeyspaceSettings{Type: latitude.TypeCounter}))
	var written latitude.Written
	spans := s.expect(t, "put default, delete likes, take default, lock locks, unlock locks", func(ctx context.Context) {
		written = must(s.db.Put(ctx, "secret", []byte("secret")))
		// The node rejects the first attempt, because the delete of a counter needs the log.
		must(s.db.Keyspace("likes", latitude.Causal).Delete(ctx, "secret"))
		must(s.db.Take(ctx, "secret", 9, time.Second))
		equal(t, must(s.db.Lock(ctx, "secret", time.Minute)).Release(), nil)
	})
	put, deleted := spans[0], spans[1]
	equal(t, put.SpanKind, trace.SpanKindClient)
	equal(t, values(put, "db.system.name", "db.namespace", "db.operation.name"), "latitude:default:put")
	equal(t, values(put, "latitude.node", "latitude.level.asked"), "1:strict")
	equal(t, values(put, "server.address", "server.port"), s.node.Address)
	equal(t, values(put, "network.peer.address", "network.peer.port"), s.node.Address)
	equal(t, values(put, "latitude.stage.other_us"), fmt.Sprint(written.Receipt.Stages()["other"].Microseconds()))
	equal(t, values(deleted, "latitude.level.asked", "latitude.level.given"), "causal:strict")
	equal(t, values(deleted, "latitude.retries") != "0", true)
}

func (s scene) functions(t *testing.T) {
	run := "transaction run(get_many default, commit default)"
	spans := s.expect(t, "transaction("+run+", "+run+"), read(read run(get_many default))", func(ctx context.Context) {
		equal(t, s.db.Transaction(ctx, func(tx *latitude.Tx) error {
			if must(tx.Get(ctx, s.db, "secret rival")) == nil {
				must(s.plain.Put(ctx, "secret rival", []byte("v")))
			}
			tx.Put(s.db, "secret", nil)
			return nil
		}), nil)
		equal(t, s.db.Read(ctx, func(view *latitude.View) error {
			_, err := view.Get(ctx, s.db, "secret")
			return err
		}), nil)
	})
	equal(t, values(spans[6], "db.operation.name", "latitude.retries"), "transaction:1")
}

func (s scene) failures(t *testing.T) {
	want := "get absent KEYSPACE_UNKNOWN, transaction ARGUMENT_INVALID(transaction run), read _OTHER(read run), read _OTHER(read run)"
	s.expect(t, want, func(ctx context.Context) {
		_, _ = s.db.Keyspace("absent").Get(ctx, "secret")
		_ = s.db.Transaction(ctx, func(tx *latitude.Tx) error {
			tx.Add(s.db, "secret", 1)
			tx.Add(s.db, "secret", 2)
			return nil
		})
		_ = s.db.Read(ctx, func(*latitude.View) error { return errors.New("secret") })
		defer func() { equal(t, recover(), "secret") }()
		_ = s.db.Read(ctx, func(*latitude.View) error { panic("secret") })
	})
}

func (s scene) sampling(t *testing.T) {
	Instrument(s.db, sdk.NewTracerProvider(sdk.WithSampler(sdk.NeverSample())))
	for _, db := range []*latitude.Client{s.db, s.plain} {
		equal(t, len(must(db.Get(t.Context(), "k")).Receipt.Stages()), 0)
		equal(t, len(must(db.Get(t.Context(), "k", latitude.FullReceipt())).Receipt.Stages()) > 0, true)
	}
}

func (s scene) slowLog(t *testing.T) {
	admin := func(line string) string {
		words := strings.Fields("admin " + line + " --to " + s.node.Address)
		return string(must(exec.Command(os.Getenv("LATITUDE_BIN"), words...).Output()))
	}
	writeMany := func(tx *latitude.Tx) error {
		for key := range 500 {
			tx.Put(s.db, fmt.Sprint(key), nil)
		}
		return nil
	}
	admin("settings --slow-request 1ms")
	equal(t, s.plain.Transaction(t.Context(), writeMany, latitude.Traceparent(traceparent)), nil)
	commit := s.expect(t, "transaction(transaction run(commit default))", func(ctx context.Context) {
		equal(t, s.db.Transaction(ctx, writeMany), nil)
	})[0].SpanContext
	events := admin("events --kind slow")
	if !strings.Contains(events, traceparent) || !strings.Contains(events, commit.TraceID().String()+"-"+commit.SpanID().String()) {
		t.Errorf("a traceparent is missing in %s", events)
	}
}

// expect runs work in a span of the application, and compares the trees below that span.
func (s scene) expect(t *testing.T, want string, work func(context.Context)) tracetest.SpanStubs {
	t.Helper()
	exporter := tracetest.NewInMemoryExporter()
	provider := sdk.NewTracerProvider(sdk.WithSyncer(exporter))
	Instrument(s.db, provider)
	ctx, root := provider.Tracer("shop").Start(t.Context(), "checkout")
	work(ctx)
	root.End()
	spans := exporter.GetSpans()
	equal(t, tree(spans, spans[len(spans)-1]), "checkout("+want+")")
	equal(t, strings.Contains(fmt.Sprint(spans), "secret"), false)
	return spans
}

func tree(spans tracetest.SpanStubs, parent tracetest.SpanStub) string {
	text := parent.Name
	if parent.Status.Code == codes.Error {
		text += " " + values(parent, "error.type")
	}
	var children []string
	for _, child := range spans {
		if child.Parent.Equal(parent.SpanContext) {
			children = append(children, tree(spans, child))
		}
	}
	if children == nil {
		return text
	}
	return text + "(" + strings.Join(children, ", ") + ")"
}

// values joins the values of some attributes with colons.
func values(ended tracetest.SpanStub, names ...attribute.Key) string {
	all, texts := attribute.NewSet(ended.Attributes...), []string{}
	for _, name := range names {
		value, _ := all.Value(name)
		texts = append(texts, fmt.Sprint(value.AsInterface()))
	}
	return strings.Join(texts, ":")
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}
