// The etcd server for the benchmarks, at the version in go.mod. `go install` cannot build it,
// because etcd's own go.mod has replace directives.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
