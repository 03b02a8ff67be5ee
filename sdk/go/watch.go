package latitude

import (
	"context"
	"iter"
	"sync"

	pb "latitude.invalid/sdk/latitudepb"
)

// An EventKind is the kind of an [Event].
type EventKind string

const (
	// EventPut means that the key has the event's state now.
	EventPut EventKind = "put"
	// EventDelete means that the key does not exist any more.
	EventDelete EventKind = "delete"
	// EventExpire means that the key has expired.
	EventExpire EventKind = "expire"
	// EventReset means that deletions may have been missed. Forget the keys from Key to End: those
	// that exist follow.
	EventReset EventKind = "reset"
	// EventCaughtUp has no key, and ends the content that [Initial] requests.
	EventCaughtUp EventKind = "caught_up"
)

var eventKinds = map[pb.EventKind]EventKind{
	pb.EventKind_EVENT_KIND_PUT:    EventPut,
	pb.EventKind_EVENT_KIND_DELETE: EventDelete,
	pb.EventKind_EVENT_KIND_EXPIRE: EventExpire,
	pb.EventKind_EVENT_KIND_RESET:  EventReset,
}

// An Event is a change of a watched key.
type Event struct {
	Kind EventKind
	Key  string
	// End is the exclusive end of the keys of a reset. It is empty if they have no upper bound.
	End string
	State
	// Merged is true if the event has the key's newest state, and may omit earlier changes, as in the
	// initial content and after a reset.
	Merged bool
	// Changed is the commit timestamp of the change. The writes of a transaction share it.
	Changed uint64

	// Old is the state before the change. Its Found is false if the key did not exist. Old, Partial
	// and Index need [EveryChange], and have no meaning in a reset or a merged event.
	Old State
	// Partial is true if both states of a set or a map have only the elements or fields that the
	// write has named. Those that only Old has were removed.
	Partial bool
	// Index is the place of the change in its log entry. With Key and Changed, it identifies the change.
	Index uint32

	position position
}

// Position returns the text for [Resume], which continues after this event or shortly before. Store
// it once the event is handled.
func (e Event) Position() string { return e.position.String() }

// Watch yields the changes of the keys with a prefix, from the start of the loop on. It resumes
// after failures, at any node. It ends with an error if ctx ends or no retry can succeed.
//
// It takes a [Level], [Start], [End], [Initial], [Resume], [EveryChange], [Since], and a [Timeout]
// for its start.
func (c *Client) Watch(ctx context.Context, prefix string, opts ...Option) iter.Seq2[Event, error] {
	return eventsOf(ctx, func() (*Watcher, error) { return c.OpenWatch(ctx, prefix, opts...) })
}

// WatchKey is like [Client.Watch] for one key.
func (c *Client) WatchKey(ctx context.Context, key string, opts ...Option) iter.Seq2[Event, error] {
	return eventsOf(ctx, func() (*Watcher, error) { return c.OpenWatchKey(ctx, key, opts...) })
}

func eventsOf(ctx context.Context, open func() (*Watcher, error)) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		w, err := open()
		if err != nil {
			yield(Event{}, err)
			return
		}
		defer w.Close()
		for {
			if event, err := w.Next(ctx); !yield(event, err) || err != nil {
				return
			}
		}
	}
}

// A Watcher is an open watch. It is safe for concurrent use, and must be closed.
type Watcher struct {
	feed  *feed
	close context.CancelFunc
	// Holds a value during a call of Next, and guards the two fields below.
	turn         chan struct{}
	events       []Event
	owesCaughtUp bool

	mu      sync.Mutex
	handled position
}

// OpenWatch is like [Client.Watch], but returns once all later writes are certain to be reported.
// ctx limits only this call.
func (c *Client) OpenWatch(ctx context.Context, prefix string, opts ...Option) (*Watcher, error) {
	o, err := c.options(opts, levelOption|timeoutOption|spanOptions|watchOptions)
	if err != nil {
		return nil, err
	}
	if o.initial && o.sinceMs > 0 {
		return nil, invalid("a watch cannot have both Initial and Since: remove one of them")
	}
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	var from position
	if o.position != "" {
		from, err = parsePosition(o.position)
	} else {
		// Replaces a token that the cluster no longer accepts.
		err = c.join(ctx, deadlineOf(ctx, o.timeout))
		if err != nil && c.nodes.isForeign.Load() {
			err = rejected(foreignCluster())
		}
		from.token = c.rawToken()
	}
	if err != nil {
		return nil, err
	}
	request := &pb.WatchRequest{Keyspace: c.keyspace, Level: o.level, EveryChange: o.everyChange, SinceMs: o.sinceMs}
	// A position without marks is from a watch that had not passed its first frame, so it begins again.
	request.Initial = o.initial || o.position != "" && o.sinceMs == 0
	request.Start, request.End = o.span(prefix)
	life, stop := context.WithCancel(c.nodes.ctx)
	w := &Watcher{
		feed: startFeed(life, c, request, from, o.timeout, false), close: stop,
		turn: make(chan struct{}, 1), owesCaughtUp: o.initial, handled: from,
	}
	for {
		frame, err := w.feed.next(ctx)
		if err != nil {
			w.Close()
			return nil, err
		}
		w.accept(frame)
		if frame.CaughtUp || o.initial || o.position != "" || o.sinceMs > 0 {
			return w, nil
		}
	}
}

// OpenWatchKey is like [Client.OpenWatch] for one key.
func (c *Client) OpenWatchKey(ctx context.Context, key string, opts ...Option) (*Watcher, error) {
	if _, err := c.options(opts, levelOption|timeoutOption|watchOptions); err != nil {
		return nil, err
	}
	if key == "" {
		return nil, newError("KEY_EMPTY", "a key needs at least one byte")
	}
	return c.OpenWatch(ctx, key, append([]Option{End(key + "\x00")}, opts...)...)
}

// Next waits for the next event. If ctx ends first, the watcher stays usable. Any other error is final.
func (w *Watcher) Next(ctx context.Context) (Event, error) {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return Event{}, gaveUp(ctx, nil)
	}
	for len(w.events) == 0 {
		frame, err := w.feed.next(ctx)
		if err != nil {
			return Event{}, err
		}
		w.accept(frame)
	}
	event := w.events[0]
	w.events = w.events[1:]
	w.setHandled(event.position)
	return event, nil
}

// Position returns the text for [Resume], which continues after the events that Next has returned,
// or shortly before. Store it once they are handled.
func (w *Watcher) Position() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.handled.String()
}

// Stalled reports whether the changes of some keys cannot be followed now.
func (w *Watcher) Stalled() bool { return w.feed.isStalled.Load() }

// Close ends the watch. It always returns nil.
func (w *Watcher) Close() error {
	w.close()
	return nil
}

func (w *Watcher) setHandled(p position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.handled = p
}

func eventOf(kind EventKind, raw *pb.Event, at position) Event {
	old := raw.Detail.GetOld()
	return Event{
		Kind: kind, Key: string(raw.Key), End: string(raw.End), State: stateOf(raw, kind == EventPut),
		Merged: raw.Merged, Changed: raw.Changed,
		Old: stateOf(old, old != nil), Partial: raw.Detail.GetPartial(), Index: raw.Detail.GetIndex(),
		position: at,
	}
}

func (w *Watcher) accept(frame feedFrame) {
	for _, raw := range frame.Events {
		if kind, ok := eventKinds[raw.Kind]; ok {
			w.events = append(w.events, eventOf(kind, raw, frame.before))
		}
	}
	if frame.CaughtUp && w.owesCaughtUp {
		w.owesCaughtUp = false
		w.events = append(w.events, Event{Kind: EventCaughtUp})
	}
	if len(w.events) == 0 {
		w.setHandled(frame.after)
	} else {
		w.events[len(w.events)-1].position = frame.after
	}
}
