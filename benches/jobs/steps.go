// Runs the steps of `benches/run jobs` through database/sql. Usage: steps ours|plain ADDRESS
package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/canonical/go-dqlite/v3/client"
	"github.com/canonical/go-dqlite/v3/driver"
	_ "github.com/mattn/go-sqlite3"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// connect returns a pool of one connection, so that a transaction needs no handle of its own.
func connect() *sql.DB {
	var db *sql.DB
	if os.Args[1] == "ours" {
		store := client.NewInmemNodeStore()
		check(store.Set(context.Background(), []client.NodeInfo{{Address: os.Args[2]}}))
		db = sql.OpenDB(must(must(driver.New(store)).OpenConnector("app")))
	} else {
		db = must(sql.Open("sqlite3", "plain.db?_journal_mode=WAL&_synchronous=FULL"))
	}
	db.SetMaxOpenConns(1)
	return db
}

// run runs a statement, and reads all its values.
func run(db *sql.DB, statement string, number int) {
	var arguments []any
	if strings.Contains(statement, "?") {
		arguments = append(arguments, number)
	}
	if !strings.HasPrefix(statement, "SELECT") {
		must(db.Exec(statement, arguments...))
		return
	}
	rows := must(db.Query(statement, arguments...))
	values := make([]any, len(must(rows.Columns())))
	for column := range values {
		values[column] = new(any)
	}
	for rows.Next() {
		check(rows.Scan(values...))
	}
	check(rows.Err())
}

func main() {
	db := connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		how, times, statements := fields[0], must(strconv.Atoi(fields[1])), strings.Split(fields[2], ";")
		if how == "together" {
			run(db, "BEGIN", 0)
		}
		for number := 0; number < times; number++ {
			used := db
			if how == "connect" {
				used = connect()
			}
			for _, statement := range statements {
				run(used, statement, number)
			}
			if used != db {
				check(used.Close())
			}
		}
		if how == "together" {
			run(db, "COMMIT", 0)
		}
		fmt.Println("done")
	}
}
