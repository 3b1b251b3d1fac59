// A worker that waits for new rows instead of polling for them. On the C library it falls back on polling.
//
//	go run -tags libsqlite3 ./wait
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/canonical/go-dqlite/v3/app"
)

// waitForChange returns the database's position once it differs from the given one, or after two seconds.
// Position 0 returns at once.
func waitForChange(ctx context.Context, db *sql.DB, position int64) (int64, error) {
	// go-dqlite notices a cancellation only between requests, so the wait is short. The deadline covers a frozen leader.
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// A PRAGMA takes no parameters.
	err := db.QueryRowContext(ctx, fmt.Sprintf("PRAGMA dqlite_wait('%d 2000')", position)).Scan(&position)
	// The C library returns no row. Its release 1.11 fails with this text instead.
	if errors.Is(err, sql.ErrNoRows) || (err != nil && err.Error() == "not an error") {
		time.Sleep(time.Second)
		return 0, nil
	}
	return position, err
}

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
	db, err := node.Open(ctx, "queue")
	check(err)
	defer db.Close()
	_, err = db.Exec("DROP TABLE IF EXISTS jobs; CREATE TABLE jobs(id INTEGER PRIMARY KEY)")
	check(err)

	go func() {
		for id := 1; id <= 3; id++ {
			time.Sleep(100 * time.Millisecond)
			_, err := db.Exec("INSERT INTO jobs VALUES(?)", id)
			check(err)
		}
	}()

	// Take the position first and read afterwards: then no commit falls between the two.
	position, reads := int64(0), 0
	for jobs := 0; jobs < 3; reads++ {
		position, err = waitForChange(ctx, db, position)
		check(err)
		check(db.QueryRow("SELECT count(*) FROM jobs").Scan(&jobs))
	}
	fmt.Println("3 jobs seen; reads:", reads)
}
