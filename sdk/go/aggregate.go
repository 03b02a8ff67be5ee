package latitude

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	topMax = 1000
	// aggregateRunsMax is the most times that an aggregate begins, if nodes lose its moment.
	aggregateRunsMax = 3
)

// An Aggregate summarizes the rows that match a filter.
type Aggregate struct {
	Count uint64
	// Skipped counts the rows that lack a field of the filter, or that match it but lack a number
	// to aggregate.
	Skipped uint64
	Sum     Number
	// Min and Max are nil if they were not requested, or if no row matches.
	Min, Max *Number
	// Top has the highest number first. Equal numbers are in key order.
	Top []Ranked
	// Incomparable counts the rows in which a field has another type than the filter's constant.
	Incomparable uint64
	// Warnings name likely mistakes in the filter. Each is also logged once.
	Warnings []string
	// Snapshot is true if all rows were those of one moment.
	Snapshot bool
	// NotClosed is true if this causal aggregate may include a write without its dependencies.
	NotClosed bool
}

// Ranked is a key with its number.
type Ranked struct {
	Key    string
	Number Number
}

// Where adds comparisons that must all hold, such as "/total>100", to a scan or an aggregate. Nodes
// evaluate them. A field is a JSON pointer, or empty for the whole value.
func Where(comparisons ...string) Option {
	return option{"Where", filterOption, func(o *options) { o.filter = slices.Concat(o.filter, comparisons) }, nil}
}

// Sum requests the sum of a field from [Client.Aggregate].
func Sum(field string) Option {
	return option{"Sum", reduceOptions, func(o *options) { o.sum = &field }, nil}
}

// Min requests the minimum of a field from [Client.Aggregate].
func Min(field string) Option {
	return option{"Min", reduceOptions, func(o *options) { o.min = &field }, nil}
}

// Max requests the maximum of a field from [Client.Aggregate].
func Max(field string) Option {
	return option{"Max", reduceOptions, func(o *options) { o.max = &field }, nil}
}

// Top requests up to 1000 keys with the highest numbers in a field from [Client.Aggregate].
func Top(count int, field string) Option {
	var err error
	if count < 0 || count > topMax {
		err = invalid("the count of Top must be from 0 to %d", topMax)
	}
	return option{"Top", reduceOptions, func(o *options) { o.top, o.topBy = count, field }, err}
}

// Count returns the number of keys with a prefix. It takes [Where], [Start], [End] and [Snapshot].
func (c *Client) Count(ctx context.Context, prefix string, opts ...Option) (uint64, error) {
	total, err := c.aggregate(ctx, prefix, opts, 0)
	return total.Count, err
}

// Aggregate summarizes the keys with a prefix on the nodes. At strict and sequential, the rows are those
// of one moment. It takes [Sum], [Min], [Max], [Top], [Where], [Start], [End] and [Snapshot].
func (c *Client) Aggregate(ctx context.Context, prefix string, opts ...Option) (Aggregate, error) {
	return c.aggregate(ctx, prefix, opts, reduceOptions)
}

func (c *Client) aggregate(ctx context.Context, prefix string, opts []Option, takes optionKind) (Aggregate, error) {
	o, err := c.options(opts, callOptions|spanOptions|filterOption|snapshotOption|unusedTTL|takes)
	if err != nil {
		return Aggregate{}, err
	}
	c = c.pinned()
	whole := o.cursor(prefix)
	if !o.snapshot {
		whole.pin = []byte{}
	}
	for runs := 1; ; runs++ {
		total, err := c.aggregateOnce(ctx, whole, o)
		if runs == aggregateRunsMax || !errors.Is(err, Reason("PIN_LOST")) {
			return total, err
		}
	}
}

// aggregateOnce reads all pages once.
func (c *Client) aggregateOnce(ctx context.Context, unread cursor, o *options) (Aggregate, error) {
	total := Aggregate{Sum: numberOf(nil), Snapshot: true}
	reduce := &pb.Reduction{Sum: o.sum, Min: o.min, Max: o.max, Top: uint32(o.top), TopBy: o.topBy}
	for !unread.isDone() {
		start := unread.start
		reply, isSnapshot, err := c.nextPage(ctx, &unread, reduce, o)
		if failed := (*Error)(nil); errors.As(err, &failed) {
			failed.Message = fmt.Sprintf("the keys from %q cannot be read: %s", start, failed.Message)
			return Aggregate{}, err
		}
		total.add(reply.GetScan(), o.top)
		if math.IsInf(total.Sum.Float, 0) || math.IsNaN(total.Sum.Float) {
			return Aggregate{}, newError("OVERFLOW", "the sum is beyond the range of 64-bit floats: add up fewer rows")
		}
		total.Snapshot, total.NotClosed = isSnapshot, unread.notClosed
	}
	return total, nil
}

func (a *Aggregate) add(page *pb.ScanResult, top int) {
	part := page.GetAggregate()
	a.Count += part.GetCount()
	a.Skipped += page.GetSkipped()
	a.Incomparable += page.GetIncomparable()
	for _, warning := range page.GetWarnings() {
		if !slices.Contains(a.Warnings, warning) {
			a.Warnings = append(a.Warnings, warning)
			warn(warning)
		}
	}
	a.Sum = a.Sum.plus(numberOf(part.GetSum()))
	if least := numberOf(part.GetMin()); part.GetMin() != nil && (a.Min == nil || least.compare(*a.Min) < 0) {
		a.Min = &least
	}
	if most := numberOf(part.GetMax()); part.GetMax() != nil && (a.Max == nil || most.compare(*a.Max) > 0) {
		a.Max = &most
	}
	for _, ranked := range part.GetTop() {
		a.Top = append(a.Top, Ranked{string(ranked.Key), numberOf(ranked.Number)})
	}
	slices.SortFunc(a.Top, func(x, y Ranked) int { return cmp.Or(y.Number.compare(x.Number), cmp.Compare(x.Key, y.Key)) })
	a.Top = a.Top[:min(top, len(a.Top))]
}
