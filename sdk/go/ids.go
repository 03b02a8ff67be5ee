package latitude

import (
	"crypto/rand"
	"time"

	pb "latitude.invalid/sdk/latitudepb"
)

const (
	clockCounterBits = 22
	// After this long without a reply, the estimate of the cluster's clock may have drifted too far.
	clockAgeMax = 5 * time.Minute
)

// ids makes the ids of a client's writes, which make retries safe. The client's mutex guards it.
type ids struct {
	client    [16]byte
	sequence  uint64
	birth     uint64
	clock     uint64
	clockRead time.Time
	// The sequence numbers that may still be sent. None is below lowest.
	open   map[uint64]bool
	lowest uint64
}

func newIDs() *ids {
	ids := &ids{open: map[uint64]bool{}}
	if _, err := rand.Read(ids.client[:]); err != nil {
		panic(err) // As rand.Read itself does since Go 1.24.
	}
	return ids
}

// observe takes the clock of a reply. Later births are above it.
func (i *ids) observe(clock uint64, now time.Time) {
	if clock != 0 {
		i.clock, i.clockRead, i.birth = clock, now, max(i.birth, clock+1)
	}
}

// hasClock reports whether the clock is recent, and the machine has not slept since.
func (i *ids) hasClock() bool {
	age := time.Since(i.clockRead)
	return i.clock != 0 && age < clockAgeMax && sinceWithSleep(i.clockRead)-age < 100*time.Millisecond
}

func (i *ids) begin() *pb.OperationId {
	elapsed := uint64(time.Since(i.clockRead).Milliseconds())
	i.birth = max(i.birth, i.clock+elapsed<<clockCounterBits)
	i.sequence++
	i.open[i.sequence] = true
	for !i.open[i.lowest] {
		i.lowest++
	}
	return &pb.OperationId{Birth: i.birth, Client: i.client[:], Sequence: i.sequence, AnsweredBelow: i.lowest}
}

func (i *ids) end(id *pb.OperationId) {
	delete(i.open, id.Sequence)
}
