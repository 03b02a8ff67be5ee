// Command jobrunner runs each job under jobs/, stores its result under done/, and deletes the job.
// Start any number of processes: one holds the lock and works, and the others wait as standbys.
//
// Usage: jobrunner latitude://127.0.0.1:7400
package main

import (
	"bytes"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	latitude "latitude.invalid/sdk"
)

// After a crash, a standby takes over within about this time.
const lockTTL = 10 * time.Second

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: jobrunner URL")
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	db, err := latitude.Connect(ctx, os.Args[1])
	if errors.Is(err, context.Canceled) {
		return
	} else if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	for ctx.Err() == nil {
		if err := lead(ctx, db); ctx.Err() == nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

// lead waits for the lock, and runs jobs until ctx ends, the lock is lost, or a call fails.
func lead(ctx context.Context, db *latitude.Client) error {
	log.Print("waiting for the lock")
	guard, err := db.Lock(ctx, "jobrunner", lockTTL)
	if err != nil {
		return err
	}
	defer func() {
		if err := guard.Release(); err != nil {
			log.Print(err)
		}
	}()
	log.Printf("holding the lock with fence %d", guard.Fence)

	// The work ends with the lock or with the process.
	work, cancel := context.WithCancel(guard.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()

	for event, err := range db.Watch(work, "jobs/", latitude.Initial()) {
		if err == nil && event.Kind == latitude.EventPut {
			err = run(work, db, event)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// run performs one job. After a failure the job runs again, so it must be safe to repeat.
func run(ctx context.Context, db *latitude.Client, job latitude.Event) error {
	name := strings.TrimPrefix(job.Key, "jobs/")
	result := bytes.ToUpper(job.Value) // The real work goes here.
	if _, err := db.Put(ctx, "done/"+name, result); err != nil {
		return err
	}
	// A job that was replaced meanwhile stays, and the watch reports it again.
	if _, err := db.CompareAndDelete(ctx, latitude.IfVersion(job.Key, job.Version)); err != nil {
		return err
	}
	log.Printf("finished %s", name)
	return nil
}
