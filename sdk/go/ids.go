package latitude

import (
	"bytes"
	"crypto/rand"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

// docs/internals/clocks.md explains the estimate of the clock.
const (
	clockCounterBits = 22
	// After this long without a usable reading, the client reads the clock before it writes.
	clockAgeMax = 5 * time.Minute
	// If the wall clock gains this much on the monotonic one, the machine may have slept.
	sleepMin = 100 * time.Millisecond
	// A reading further below the estimate comes from a late reply or a wrong clock.
	behindMax = 500 * time.Millisecond
	// Any other lowers the estimate by at most this part of the elapsed time, and by at most this step.
	slewDivisor, stepMax = 32, 50 * time.Millisecond
	// This machine's clock runs fast by at most one part in this many.
	driftDivisor = 2000
)

// ids makes the ids of a client's writes, which make retries safe. The client's mutex guards it.
type ids struct {
	client   []byte
	sequence uint64
	birth    uint64
	// The estimate of the cluster's clock, and the time at which it held.
	clock time.Duration
	at    time.Time
	// The sequence numbers that may still be sent. None is below lowest.
	open   map[uint64]bool
	lowest uint64
	// The current epoch, and the last one in which any session has read the clock.
	lastEpoch, confirmedEpoch int
}

func newIDs() *ids {
	ids := &ids{open: map[uint64]bool{}, at: time.Now()}
	ids.replaceClient()
	return ids
}

// replaceClient takes a new client id. Writes in flight keep the old one.
func (i *ids) replaceClient() {
	i.client = make([]byte, 16)
	rand.Read(i.client)
}

// expireClock makes each session read the clock before it writes, because the estimate is behind.
func (i *ids) expireClock() {
	i.lastEpoch++
}

// discardClock discards an estimate that is ahead. The births of one client id never decrease, so
// the id changes too.
func (i *ids) discardClock(rejected *pb.OperationId) {
	if bytes.Equal(rejected.GetClient(), i.client) {
		i.replaceClient()
		i.birth, i.clock = 0, 0
		i.lastEpoch++
	}
}

// observe takes the clock of a reply. Later births are above it.
func (i *ids) observe(clock uint64, now time.Time) {
	if clock == 0 {
		return
	}
	i.birth = max(i.birth, clock+1)
	i.epoch(now)
	elapsed, reading := now.Sub(i.at), fromMillis(clock>>clockCounterBits)
	if estimate := i.clock + elapsed; reading >= estimate-behindMax {
		i.clock, i.at = max(reading, estimate-min(elapsed/slewDivisor, stepMax)), now
	}
}

// epoch increases when the estimate is old or discarded, or the machine has slept. Each session
// then reads the clock before it writes.
func (i *ids) epoch(now time.Time) int {
	elapsed := now.Sub(i.at)
	if elapsed > clockAgeMax || now.Round(0).Sub(i.at.Round(0))-elapsed > sleepMin {
		i.clock, i.at = i.clock+elapsed-elapsed/driftDivisor, now
		i.lastEpoch++
	}
	return i.lastEpoch
}

func (i *ids) begin(now time.Time) *pb.OperationId {
	estimate := i.clock + now.Sub(i.at)
	i.birth = max(i.birth, uint64(estimate.Milliseconds())<<clockCounterBits)
	i.sequence++
	i.open[i.sequence] = true
	for !i.open[i.lowest] {
		i.lowest++
	}
	return &pb.OperationId{Birth: i.birth, Client: i.client, Sequence: i.sequence, AnsweredBelow: i.lowest}
}

func (i *ids) end(id *pb.OperationId) {
	delete(i.open, id.Sequence)
}
