// Command adapter connects the Go SDK to the conformance suite. tests/tests/sdks.rs describes the
// protocol.
//
// Usage: adapter URL
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: adapter URL")
	}
	a := &adapter{url: os.Args[1]}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	input.UseNumber()
	var printing sync.Mutex
	for {
		var r request
		if err := input.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		go func() {
			result := a.answer(r)
			printing.Lock()
			defer printing.Unlock()
			if err := output.Encode(object{"id": r["id"], "result": result}); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

// answer turns a panic, which a malformed request causes, into an error.
func (a *adapter) answer(r request) (result any) {
	defer func() {
		if cause := recover(); cause != nil {
			result = object{"error": fmt.Sprint(cause)}
		}
	}()
	result, err := a.perform(r)
	if err != nil {
		failure := plain(err).(object)
		if r["op"] == "connect" {
			failure["message"] = err.Error()
		}
		return failure
	}
	return plain(result)
}
