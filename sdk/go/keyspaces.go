package latitude

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	pb "latitude.invalid/sdk/latitudepb"
)

// The least default timeout of admin calls. The ranges of a new keyspace must elect leaders.
const adminTimeout = 30 * time.Second

// A ValueType is the type of all values of a keyspace.
type ValueType string

// The value types.
const (
	TypeRegister ValueType = "register"
	TypeSiblings ValueType = "siblings"
	TypeCounter  ValueType = "counter"
	TypeSet      ValueType = "set"
	TypeMap      ValueType = "map"
	TypeFlag     ValueType = "flag"
)

// The value types, by their numbers in the protocol.
var valueTypes = []ValueType{"", TypeRegister, TypeSiblings, TypeCounter, TypeSet, TypeMap, TypeFlag}

// KeyspaceSettings describe a keyspace. The zero value is one range of registers at level strict.
type KeyspaceSettings struct {
	Type ValueType
	// Group is a separator. Keys that are equal up to it stay in one range.
	Group string
	// LogOnly allows only strict and sequential writes.
	LogOnly      bool
	DefaultLevel Level
	// DefaultTTL applies to writes without a TTL. With 0, they do not expire.
	DefaultTTL time.Duration
	Ranges     uint32
	// Place has the voters by region. Leaders prefer the first one.
	Place []Replicas
	// ValueLimit is the maximum size of a value in bytes, up to 8 MiB. With 0, it is 1 MiB.
	ValueLimit uint32
	// KeepChanges is how long every change is kept, for watches with [EveryChange]. With 0, none is kept.
	KeepChanges time.Duration
}

// Replicas is a number of replicas in a region.
type Replicas struct {
	Region string
	Count  uint32
}

// KeyspaceInfo is a keyspace that exists.
type KeyspaceInfo struct {
	Name string
	KeyspaceSettings
}

// CreateKeyspace fails with the reason KEYSPACE_EXISTS if the name is taken. It takes [Timeout].
func (c *Client) CreateKeyspace(ctx context.Context, name string, settings KeyspaceSettings, opts ...Option) (KeyspaceInfo, error) {
	request, err := settings.request(name)
	if err != nil {
		return KeyspaceInfo{}, err
	}
	var reply *pb.CreateKeyspaceReply
	err = c.admin(ctx, opts, true, func(ctx context.Context, admin pb.AdminClient) (err error) {
		reply, err = admin.CreateKeyspace(ctx, request)
		return err
	})
	return keyspaceInfoOf(reply.GetKeyspace()), err
}

// EnsureKeyspace creates a keyspace unless it exists. It changes no settings, and fails with the
// reason KEYSPACE_EXISTS if Type, Group or LogOnly differ, or if voters can be outside the regions of
// Place. Any other difference in Place is logged as a warning. It takes [Timeout].
func (c *Client) EnsureKeyspace(ctx context.Context, name string, settings KeyspaceSettings, opts ...Option) (KeyspaceInfo, error) {
	_, invalidSettings := settings.request(name)
	deadline, err := c.adminDeadline(ctx, opts)
	if err = cmp.Or(err, invalidSettings); err != nil {
		return KeyspaceInfo{}, err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	var unknown error
	for {
		// Listing needs no quorum, and no right to create keyspaces.
		all, err := c.ListKeyspaces(ctx, opts...)
		if err != nil {
			return KeyspaceInfo{}, cmp.Or(unknown, err)
		}
		if at := slices.IndexFunc(all, func(found KeyspaceInfo) bool { return found.Name == name }); at >= 0 {
			return all[at], cmp.Or(all[at].match(settings), all[at].checkPlacement(settings.Place))
		}
		created, err := c.CreateKeyspace(ctx, name, settings, opts...)
		switch {
		case err == nil:
			return created, nil
		case errors.Is(err, ErrUnknownOutcome):
			unknown = err
		case !errors.Is(err, Reason("KEYSPACE_EXISTS")):
			return KeyspaceInfo{}, cmp.Or(unknown, err)
		}
		sleep(ctx, pauseMax)
	}
}

// ListKeyspaces returns the keyspaces that the client's node knows. It takes [Timeout].
func (c *Client) ListKeyspaces(ctx context.Context, opts ...Option) ([]KeyspaceInfo, error) {
	var all []KeyspaceInfo
	err := c.admin(ctx, opts, false, func(ctx context.Context, admin pb.AdminClient) error {
		reply, err := admin.ListKeyspaces(ctx, &pb.ListKeyspacesRequest{})
		for _, raw := range reply.GetKeyspaces() {
			all = append(all, keyspaceInfoOf(raw))
		}
		return err
	})
	return all, err
}

// DropKeyspace deletes a keyspace with all its keys. It takes [Timeout].
func (c *Client) DropKeyspace(ctx context.Context, name string, opts ...Option) error {
	if err := checkKeyspaceName(name); err != nil {
		return err
	}
	return c.admin(ctx, opts, true, func(ctx context.Context, admin pb.AdminClient) error {
		_, err := admin.DropKeyspace(ctx, &pb.DropKeyspaceRequest{Name: name})
		return err
	})
}

func (c *Client) adminDeadline(ctx context.Context, opts []Option) (time.Time, error) {
	o, err := c.options(opts, timeoutOption)
	if err != nil {
		return time.Time{}, err
	}
	if o.given&timeoutOption == 0 {
		o.timeout = max(o.timeout, adminTimeout)
	}
	return deadlineOf(ctx, o.timeout), nil
}

// admin retries a call at the home node. A change has no id, so it ends at an unknown outcome.
func (c *Client) admin(ctx context.Context, opts []Option, isChange bool, send func(context.Context, pb.AdminClient) error) error {
	deadline, err := c.adminDeadline(ctx, opts)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	retries := backoff{budget: &c.nodes.budget, deadline: deadline}
	for {
		// An admin call reports no progress, so a command first replaces a dead link.
		if err := c.Session("").join(ctx, deadline); err != nil {
			return err
		}
		l, failure := c.nodes.connect(ctx, deadline)
		if failure == nil {
			if err = send(l.conn.login(ctx), pb.NewAdminClient(l.conn)); err == nil {
				return nil
			}
			if failure = l.conn.failure(err); isOfTheNode(failure) {
				c.nodes.avoid(l)
			}
		}
		failed := rejected(failure)
		if ctx.Err() != nil {
			failed = gaveUp(ctx, failure)
		}
		if isChange && failure.Outcome != pb.Outcome_OUTCOME_NOT_APPLIED {
			failed.Outcome = Unknown
		}
		if failed.Outcome == Unknown || !isTemporary(failure) {
			return failed
		}
		if !retries.wait(ctx, failure.RetryAfterMs, overloadPauseMax) {
			return gaveUp(ctx, failure)
		}
	}
}

func checkKeyspaceName(name string) error {
	if !utf8.ValidString(name) {
		return invalid("the name of a keyspace must be UTF-8")
	}
	return nil
}

func (s KeyspaceSettings) request(name string) (request *pb.CreateKeyspaceRequest, err error) {
	request = &pb.CreateKeyspaceRequest{
		Name: name, Type: pb.ValueType(slices.Index(valueTypes, s.Type)),
		GroupSeparator: []byte(s.Group), LogOnly: s.LogOnly, Ranges: s.Ranges, ValueLenMax: s.ValueLimit,
	}
	if request.Type < 0 {
		return nil, invalid("the types are register, siblings, counter, set, map and flag")
	}
	if s.DefaultLevel != "" {
		request.DefaultLevel, err = s.DefaultLevel.number()
	}
	if s.DefaultTTL != 0 {
		request.DefaultTtlMs, err = toMillis(s.DefaultTTL), cmp.Or(err, positive("DefaultTTL", s.DefaultTTL))
	}
	if s.KeepChanges != 0 {
		request.KeepChangesMs, err = toMillis(s.KeepChanges), cmp.Or(err, positive("KeepChanges", s.KeepChanges))
	}
	for _, voters := range s.Place {
		request.Place = append(request.Place, &pb.RegionReplicas{Region: voters.Region, Replicas: voters.Count})
	}
	return request, cmp.Or(err, checkKeyspaceName(name))
}

func (k KeyspaceInfo) checkPlacement(wanted []Replicas) error {
	if len(wanted) == 0 || slices.Equal(k.Place, wanted) {
		return nil
	}
	found := "automatic"
	if len(k.Place) > 0 {
		found = fmt.Sprint(k.Place)
	}
	message := fmt.Sprintf("the placement of the keyspace %q is %s, not %v: change it with `latitude admin keyspace set`", k.Name, found, wanted)
	isOutside := func(voters Replicas) bool {
		return !slices.ContainsFunc(wanted, func(allowed Replicas) bool { return allowed.Region == voters.Region })
	}
	// Other numbers only warn, so that a program still starts while an operator changes them.
	if len(k.Place) == 0 || slices.ContainsFunc(k.Place, isOutside) {
		return newError("KEYSPACE_EXISTS", "%s", message)
	}
	warn(message)
	return nil
}

// match compares the settings that cannot be changed.
func (k KeyspaceInfo) match(wanted KeyspaceSettings) error {
	compare := func(setting string, found, wanted any) error {
		if found == wanted {
			return nil
		}
		return newError("KEYSPACE_EXISTS", "the keyspace %q exists with %s %#v, not %#v", k.Name, setting, found, wanted)
	}
	return cmp.Or(
		compare("Type", k.Type, cmp.Or(wanted.Type, TypeRegister)),
		compare("Group", k.Group, wanted.Group),
		compare("LogOnly", k.LogOnly, wanted.LogOnly))
}

func keyspaceInfoOf(raw *pb.KeyspaceStatus) KeyspaceInfo {
	settings := KeyspaceSettings{
		Type: nameOf(valueTypes, raw.GetType()), Group: string(raw.GetGroupSeparator()), LogOnly: raw.GetLogOnly(),
		DefaultLevel: nameOf(levels, raw.GetDefaultLevel()), DefaultTTL: fromMillis(raw.GetDefaultTtlMs()), Ranges: raw.GetRanges(),
		ValueLimit: raw.GetValueLenMax(), KeepChanges: fromMillis(raw.GetKeepChangesMs()),
	}
	for _, voters := range raw.GetPlace() {
		settings.Place = append(settings.Place, Replicas{voters.Region, voters.Replicas})
	}
	return KeyspaceInfo{raw.GetName(), settings}
}
