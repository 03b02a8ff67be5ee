package latitudetest

import (
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
	"latitude.invalid/sdk/internal/fixtures"
)

// A Cluster has the regions eu, us and ap, with one node each. The leaders are in us.
type Cluster struct {
	fixture *fixture
	urls    map[string]string
}

// An Option changes the cluster of [StartCluster].
type Option func(*settings)

type settings struct{ hasAdversary bool }

// WithoutAdversary makes the nodes neither delay replication nor drop replies.
func WithoutAdversary() Option {
	return func(s *settings) { s.hasAdversary = false }
}

// StartCluster runs three regions, and waits until they serve requests. At the end of the test, it
// stops the nodes and removes their files.
func StartCluster(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	// Only the clock of a bubble has no monotonic reading.
	if now := time.Now(); now == now.Round(0) {
		t.Fatal("use the cluster outside synctest: time stops in a bubble with a connection, so a retry would wait forever")
	}
	chosen := settings{hasAdversary: true}
	for _, option := range opts {
		option(&chosen)
	}
	args := []string{"playground", "--fixture"}
	if chosen.hasAdversary {
		args = append(args, "--adversary")
	}
	var ready struct{ URLs, Addresses map[string]string }
	started, err := run(t, &ready, args...)
	if err != nil {
		t.Fatalf("the cluster did not start: %v", err)
	}
	for _, address := range ready.Addresses {
		t.Cleanup(fixtures.Register(address))
	}
	return &Cluster{started, ready.URLs}
}

// URL returns the argument for [latitude.Connect] in this region.
func (c *Cluster) URL(t testing.TB, region string) string {
	t.Helper()
	return c.urls[c.checked(t, region)]
}

// Connect returns a new client in this region, and closes it at the end of the test.
func (c *Cluster) Connect(t testing.TB, region string, opts ...latitude.Option) *latitude.Client {
	t.Helper()
	return Node{URL: c.URL(t, region)}.Connect(t, opts...)
}

// Cut cuts a region off from the others, and waits until the nodes have noticed. Its clients still
// reach it.
func (c *Cluster) Cut(t testing.TB, region string) {
	t.Helper()
	c.fixture.execute(t, "cut "+c.checked(t, region))
}

// Heal ends all cuts, and waits until every region serves strict requests.
func (c *Cluster) Heal(t testing.TB) {
	t.Helper()
	c.fixture.execute(t, "heal")
}

func (c *Cluster) checked(t testing.TB, region string) string {
	t.Helper()
	if c.urls[region] == "" {
		t.Fatalf("unknown region %q: the regions are ap, eu, us", region)
	}
	return region
}
