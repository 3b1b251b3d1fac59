// Controller uses dqlite in the way that a Juju controller does: a node of go-dqlite's package app, with TLS, and its clients in one process.
//
//	controller FOLDER CERTIFICATE KEY ADDRESS [MEMBER]
//
// It prints a line once it has joined. Then it answers each line of its input with a line of JSON:
//
//	voters                         their number
//	create                         creates the models
//	connect                        opens all connections
//	run COUNT WRITE_EVERY MODELS   see `load`
//	changes                        the number of changes in the tables, and of those that this process has found in the logs
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"log"
	"math/rand"
	"os"
	"strings"
	"time"

	"github.com/canonical/go-dqlite/v3/app"
	"github.com/canonical/go-dqlite/v3/client"
)

const modelCount = 4

var ctx = context.Background()

func main() {
	address := os.Args[4]
	pair, pool := must(tls.LoadX509KeyPair(os.Args[2], os.Args[3])), x509.NewCertPool()
	pool.AddCert(pair.Leaf)
	node := must(app.New(os.Args[1], app.WithAddress(address), app.WithCluster(os.Args[5:]),
		app.WithTLS(app.SimpleTLSConfig(pair, pool)), app.WithBusyTimeout(time.Second)))
	check(node.Ready(ctx))
	var models []*model
	for i := range modelCount {
		models = append(models, &model{db: must(node.Open(ctx, fmt.Sprint("model-", i)))})
	}
	fmt.Println("ready")

	// Each library gets the same transactions.
	seeds := rand.New(rand.NewSource(int64(crc32.ChecksumIEEE([]byte(address)))))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var answer any
		switch command, arguments, _ := strings.Cut(lines.Text(), " "); command {
		case "voters":
			answer = voters(node)
		case "create":
			for _, m := range models {
				m.create()
			}
		case "connect":
			for _, m := range models {
				m.connect(workers + 1)
			}
		case "run":
			var l load
			must(fmt.Sscan(arguments, &l.count, &l.writeEvery, &l.models))
			answer = l.run(models, seeds)
		case "changes":
			answer = changes(models)
		default:
			log.Fatalf("unknown command %q", command)
		}
		check(json.NewEncoder(os.Stdout).Encode(answer))
	}
}

func voters(node *app.App) (count int) {
	leader := must(node.FindLeader(ctx))
	defer leader.Close()
	for _, member := range must(leader.Cluster(ctx)) {
		if member.Role == client.Voter {
			count++
		}
	}
	return count
}

func changes(models []*model) map[string]int {
	found := map[string]int{}
	for _, m := range models {
		m.poll()
		found["stored"] += m.storedChanges()
		found["polled"] += m.polledChanges
	}
	return found
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
