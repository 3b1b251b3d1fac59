// A node and its client in one process: the database is used through database/sql.
//
//	go run -tags libsqlite3 .
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/canonical/go-dqlite/v3/app"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx, directory := context.Background(), "go-data"
	check(os.MkdirAll(directory, 0o700))
	node, err := app.New(directory, app.WithAddress("127.0.0.1:9002"))
	check(err)
	defer node.Close()
	check(node.Ready(ctx))

	db, err := node.Open(ctx, "app")
	check(err)
	defer db.Close()
	_, err = db.Exec("CREATE TABLE IF NOT EXISTS runs(at TEXT DEFAULT CURRENT_TIMESTAMP)")
	check(err)
	_, err = db.Exec("INSERT INTO runs DEFAULT VALUES")
	check(err)
	var count int
	check(db.QueryRow("SELECT count(*) FROM runs").Scan(&count))
	fmt.Println("runs so far:", count)
}
