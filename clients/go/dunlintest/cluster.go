//go:build unix

// Package dunlintest runs a real Dunlin cluster for a test, and injects faults into it.
//
// Its functions fail the test instead of returning errors, so call them from the test's goroutine.
package dunlintest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"dunlin.invalid/dunlin"
)

const (
	timeout = 90 * time.Second
	// guardScript kills its process group when its input ends, which it does however the test ends.
	guardScript = `trap "" HUP; read _; kill -s KILL 0`
)

// Options configure a cluster.
type Options struct {
	// Nodes is the number of nodes. Default: 3.
	Nodes int
	// Regions are assigned to the nodes in turn.
	Regions []string
	// Program is the binary. Default: DUNLIN_PROGRAM, or else dunlin on PATH.
	Program string
}

// A Cluster runs on free loopback ports, with its data in a temporary folder.
type Cluster struct {
	// URLs has the HTTP addresses of the nodes, starting with node 1.
	URLs []string

	faultAPI string
}

// Start returns a cluster that is ready for writes. It ends with the test, even if that crashes.
func Start(t testing.TB, options Options) *Cluster {
	t.Helper()
	program, err := exec.LookPath(cmp.Or(options.Program, os.Getenv("DUNLIN_PROGRAM"), "dunlin"))
	must(t, "put dunlin on PATH, or name it in DUNLIN_PROGRAM", err)
	args := []string{"dev", "--chaos", "--json", "--port", "auto"}
	args = append(args, "--nodes", strconv.Itoa(cmp.Or(options.Nodes, 3)))
	if len(options.Regions) > 0 {
		args = append(args, "--regions", strings.Join(options.Regions, ","))
	}
	ready := launch(t, program, args)
	if ready.Chaos == "" {
		t.Fatalf("dunlintest: %s did not start a cluster: %s", program, ready.Message)
	}
	cluster := &Cluster{faultAPI: ready.Chaos}
	for _, node := range ready.Nodes {
		cluster.URLs = append(cluster.URLs, "http://"+node.HTTP)
	}
	return cluster
}

// Client returns a client for the keyspace "default", which is closed with the test. It knows only
// the given nodes, or else all.
func (c *Cluster) Client(t testing.TB, nodes ...int) *dunlin.Client {
	t.Helper()
	var urls []string
	for _, node := range nodes {
		if node < 1 || node > len(c.URLs) {
			t.Fatalf("dunlintest: there is no node %d: use 1 to %d", node, len(c.URLs))
		}
		urls = append(urls, c.URLs[node-1])
	}
	if len(urls) == 0 {
		urls = c.URLs
	}
	client, err := dunlin.New(dunlin.Config{URLs: urls, Keyspace: "default", Token: dunlin.NoToken})
	must(t, "cannot create a client", err)
	t.Cleanup(func() { client.Close() })
	return client
}

type announcement struct {
	Message, Chaos string
	Nodes          []struct{ HTTP string }
}

func launch(t testing.TB, program string, args []string) (ready announcement) {
	t.Helper()
	folder := t.TempDir()
	log, err := os.Create(filepath.Join(folder, "dev.log"))
	must(t, "cannot create a log", err)
	defer log.Close()

	dev := exec.Command(program, args...)
	dev.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "DUNLIN_") && !strings.HasPrefix(variable, "DUNLIN_LOG=")
	})
	// Otherwise the cluster would become the default for the user's other commands.
	dev.Env = append(dev.Env, "HOME="+folder, "XDG_RUNTIME_DIR="+folder, "TMPDIR="+folder)
	dev.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: startGuard(t)}
	dev.Stderr = log
	output, err := dev.StdoutPipe()
	must(t, "cannot create a pipe", err)
	must(t, "cannot start the cluster", dev.Start())
	killer := time.AfterFunc(timeout, func() {
		_ = dev.Process.Kill()
		output.Close()
	})
	defer killer.Stop()
	t.Cleanup(func() {
		killer.Reset(timeout)
		defer killer.Stop()
		_ = dev.Process.Signal(syscall.SIGTERM)
		_ = dev.Wait()
	})
	if err := json.NewDecoder(output).Decode(&ready); err != nil {
		logged, _ := os.ReadFile(log.Name())
		ready.Message = fmt.Sprintf("%v\n%s", err, logged)
	}
	return ready
}

// startGuard returns a process group that cannot outlive the test.
func startGuard(t testing.TB) int {
	t.Helper()
	guard := exec.Command("/bin/sh", "-c", guardScript)
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	input, err := guard.StdinPipe()
	must(t, "cannot create a pipe", err)
	must(t, "cannot start a shell", guard.Start())
	t.Cleanup(func() {
		input.Close()
		_ = guard.Wait()
	})
	return guard.Process.Pid
}

func must(t testing.TB, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("dunlintest: %s: %v", what, err)
	}
}
