package latitude

import (
	"cmp"
	"context"
	"slices"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	pb "latitude.invalid/sdk/latitudepb"
)

// Survive is the loss that the keys of a home must survive.
type Survive string

const (
	// SurviveZone keeps three voters in three zones of the home, and no replica elsewhere.
	SurviveZone Survive = "zone"
	// SurviveRegion keeps the leader at home, and a voter in each of two other regions.
	SurviveRegion Survive = "region"
)

// The losses, by their numbers in the protocol.
var losses = []Survive{"", SurviveZone, SurviveRegion}

// SetHome gives the keys with a prefix a home region, and waits until their replicas are there. It
// is safe to repeat, and takes [Timeout].
func (c *Client) SetHome(ctx context.Context, prefix, region string, survive Survive, opts ...Option) error {
	home := &pb.Home{Prefix: []byte(prefix), Region: region, Survive: pb.Survive(slices.Index(losses, survive))}
	if home.Survive <= 0 || !utf8.ValidString(region) {
		return invalid("a home needs the name of a region, and SurviveZone or SurviveRegion")
	}
	deadline, err := c.adminDeadline(ctx, opts)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	request := &pb.SetHomeRequest{Keyspace: cmp.Or(c.keyspace, "default"), Home: home}
	err = c.admin(ctx, opts, true, func(ctx context.Context, admin pb.AdminClient) error {
		_, err := admin.SetHome(ctx, request)
		return err
	})
	if err != nil {
		return err
	}
	return unfinished(c.awaitHome(ctx, request, opts), "the home is set, but not ready: repeat the call to wait longer")
}

func (c *Client) awaitHome(ctx context.Context, wanted *pb.SetHomeRequest, opts []Option) error {
	for {
		obstacle := "the node does not list the home"
		err := c.admin(ctx, opts, false, func(ctx context.Context, admin pb.AdminClient) error {
			reply, err := admin.ListHomes(ctx, &pb.ListHomesRequest{Keyspace: wanted.Keyspace})
			for _, status := range reply.GetHomes() {
				if proto.Equal(status.Home, wanted.Home) {
					obstacle = status.WaitsFor
				}
			}
			return err
		})
		if err != nil || obstacle == "" {
			return err
		}
		if !sleep(ctx, pauseMax) {
			return gaveUp(ctx, refusal("DEADLINE_EXCEEDED", obstacle))
		}
	}
}
