//go:build unix

package latitudetest

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	latitude "latitude.invalid/sdk"
)

func exportCredentials(t *testing.T) {
	if os.Getenv("LATITUDE_BIN") == "" {
		t.Skip("needs LATITUDE_BIN")
	}
	for _, name := range []string{"TOKEN", "CA", "CERT", "KEY"} {
		t.Setenv("LATITUDE_"+name, "example")
	}
}

func TestOnlyARunningFixtureNeedsNoCredentials(t *testing.T) {
	exportCredentials(t)
	var node Node
	t.Run("running", func(t *testing.T) {
		node = Start(t)
		alias := strings.Replace(node.Address, "127.0.0.1", "localhost", 1)
		mentions(t, errorOf(latitude.Connect(t.Context(), node.URL+","+alias)), "example")
	})
	mentions(t, errorOf(latitude.Connect(t.Context(), node.URL)), "example")
}

func TestAKilledTestLeavesNoFiles(t *testing.T) {
	exportCredentials(t)
	if os.Getenv("IS_KILLED_TEST") != "" {
		Start(t)
		t.Fatal(syscall.Kill(-os.Getpid(), syscall.SIGKILL))
	}
	files, test := t.TempDir(), exec.Command(os.Args[0], "-test.run="+t.Name())
	test.Env = append(os.Environ(), "IS_KILLED_TEST=1", "TMPDIR="+files)
	test.SysProcAttr, test.Stdout = detached, os.Stdout
	mentions(t, test.Run(), "killed")
	for began := time.Now(); len(must(os.ReadDir(files))) > 0; time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the files remain")
		}
	}
}

func TestAClusterExposesALostSessionAndARegionWorksWhileItIsCutOff(t *testing.T) {
	exportCredentials(t)
	ctx, cluster := t.Context(), StartCluster(t)
	eu, ap := cluster.Connect(t, "eu", patient, latitude.Causal), cluster.Connect(t, "ap", patient, latitude.Causal)
	isStale := func(key string) bool {
		must(eu.Put(ctx, key, []byte("tea")))
		return must(ap.Session("").Get(ctx, key)).Value == nil
	}
	// A stall of this process can outlast the adversary's delay.
	equal(t, isStale("cart/1") || isStale("cart/2") || isStale("cart/3"), true)
	cluster.Cut(t, "ap")
	must(ap.Put(ctx, "cart", []byte("book")))
	mentions(t, errorOf(ap.Session("").Get(ctx, "stock", latitude.Strict, latitude.Timeout(3*time.Second))), "NO_QUORUM")
	cluster.Heal(t)
	equal(t, string(must(eu.Session(ap.Token()).Get(ctx, "cart")).Value), "book")
}
