//go:build unix

// Command bench compares the SDK with plain unary gRPC: eventual reads of one key, with 64 calls in
// flight.
//
// Usage: bench HOST:PORT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	latitude "latitude.invalid/sdk"
	pb "latitude.invalid/sdk/latitudepb"
)

const (
	inFlight  = 64
	roundTime = 2 * time.Second
	rounds    = 3
)

type contender struct {
	name         string
	call         func() error
	count        atomic.Int64
	elapsed, cpu time.Duration
}

func (c *contender) measure() {
	started, cpu := time.Now(), cpuTime()
	var workers sync.WaitGroup
	for range inFlight {
		workers.Go(func() {
			for time.Since(started) < roundTime {
				check(c.call())
				c.count.Add(1)
			}
		})
	}
	workers.Wait()
	c.elapsed += time.Since(started)
	c.cpu += cpuTime() - cpu
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: bench HOST:PORT")
	}
	ctx := context.Background()
	db, err := latitude.Connect(ctx, "latitude://"+os.Args[1])
	check(err)
	_, err = db.Put(ctx, "bench", make([]byte, 100))
	check(err)
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(err)
	node := pb.NewLatitudeClient(conn)

	contenders := []*contender{
		{name: "unary", call: func() error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			get := &pb.Command_Get{Get: &pb.Get{Key: []byte("bench")}}
			_, err := node.Execute(ctx, &pb.Command{Operation: get, Level: pb.Level_LEVEL_EVENTUAL})
			return err
		}},
		{name: "sdk", call: func() error {
			_, err := db.Get(ctx, "bench", latitude.Eventual)
			return err
		}},
	}
	for range rounds {
		for _, c := range contenders {
			c.measure()
		}
	}
	for _, c := range contenders {
		count := float64(c.count.Load())
		fmt.Printf("%s: %.0f operations per second, %.1f µs of CPU each\n",
			c.name, count/c.elapsed.Seconds(), c.cpu.Seconds()/count*1e6)
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
