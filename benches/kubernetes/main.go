// The load that Kubernetes puts on its store, through go-dqlite's driver. Prints its figures as JSON.
//
// Each write appends a row with an object's new and previous value, and one connection inserts the rows of all waiting
// writers in one transaction. Meanwhile clients get and list objects, poll for new rows, and delete old ones.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/canonical/go-dqlite/v3/client"
	"github.com/canonical/go-dqlite/v3/driver"
)

const (
	schema = `CREATE TABLE log(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL, value BLOB, previous BLOB);
		CREATE INDEX by_name ON log(name, id)`
	insert = `INSERT INTO log(name, value, previous) VALUES(?, ?, (SELECT value FROM log WHERE name = ? ORDER BY id DESC LIMIT 1))`
	get    = `SELECT id, value FROM log WHERE name = ? ORDER BY id DESC LIMIT 1`
	list   = `SELECT id, value FROM log WHERE id IN (SELECT max(id) FROM log WHERE name < ? GROUP BY name)`
	poll   = `SELECT id, value FROM log WHERE id > ? ORDER BY id LIMIT 500`
	// The rows that rows in a range of ids have replaced.
	compact = `DELETE FROM log WHERE id IN (SELECT old.id FROM log AS new JOIN log AS old
		ON old.name = new.name AND old.id < new.id WHERE new.id > ? AND new.id <= ?)`

	columns     = 2
	listedNames = 2000
)

var (
	servers = flag.String("servers", "", "the addresses of all nodes, separated by commas")
	fill    = flag.Bool("fill", false, "create the table with a row for each name, and end")
	writers = flag.Int("writers", 24, "concurrent writers")
	names   = flag.Int("names", listedNames, "objects")
	size    = flag.Int("value", 1500, "bytes of an object")
	seconds = flag.Float64("seconds", 3, "how long the load lasts")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// retry repeats an operation while the database is busy, as the C library reports during its checkpoints. That library also
// ends a query now and then with a failure whose code is the number of columns, and whose text is the first column's name.
func retry(operation func() error) {
	for {
		var failure driver.Error
		if err := operation(); !errors.As(err, &failure) || (failure.Code&0xff != driver.ErrBusy && failure.Code != columns) {
			check(err)
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// execAll runs a statement once for each list of arguments, in one transaction.
func execAll(db *sql.DB, statement string, rows [][]any) {
	retry(func() error {
		tx, err := db.Begin()
		if err != nil {
			return err
		}
		defer tx.Rollback()
		for _, arguments := range rows {
			if _, err := tx.Exec(statement, arguments...); err != nil {
				return err
			}
		}
		return tx.Commit()
	})
}

func nameOf(number int) string {
	return fmt.Sprintf("/registry/objects/default/%06d", number)
}

func newValue() []byte {
	value := make([]byte, *size)
	rand.Read(value)
	return value
}

func open(addresses []string) *sql.DB {
	var nodes []client.NodeInfo
	for _, address := range addresses {
		nodes = append(nodes, client.NodeInfo{Address: address})
	}
	store := client.NewInmemNodeStore()
	check(store.Set(context.Background(), nodes))
	dqlite, err := driver.New(store, driver.WithConnectionTimeout(30*time.Second))
	check(err)
	connector, err := dqlite.OpenConnector("k8s")
	check(err)
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(16)
	return db
}

// A write waits until its row is committed.
type write struct {
	name  string
	value []byte
	done  chan struct{}
}

func insertBatches(db *sql.DB, writes chan write) {
	for first := range writes {
		batch := []write{first}
		for len(writes) > 0 {
			batch = append(batch, <-writes)
		}
		var rows [][]any
		for _, it := range batch {
			rows = append(rows, []any{it.name, it.value, it.name})
		}
		execAll(db, insert, rows)
		for _, it := range batch {
			close(it.done)
		}
	}
}

// read fetches all rows, and returns their number and the last id.
func read(db *sql.DB, query string, argument any) (count int, id int64) {
	retry(func() error {
		rows, err := db.Query(query, argument)
		if err != nil {
			return err
		}
		defer rows.Close()
		for count = 0; rows.Next(); count++ {
			var value sql.RawBytes
			check(rows.Scan(&id, &value))
		}
		return rows.Err()
	})
	return count, id
}

func lastID(db *sql.DB) (id int64) {
	retry(func() error { return db.QueryRow("SELECT max(id) FROM log").Scan(&id) })
	return id
}

// create gives each name a row that has a previous value, as all later ones do.
func create(db *sql.DB) {
	_, err := db.Exec(schema)
	check(err)
	for first := 0; first < *names; first += 100 {
		var rows [][]any
		for number := first; number < first+100 && number < *names; number++ {
			rows = append(rows, []any{nameOf(number), newValue(), newValue()})
		}
		execAll(db, "INSERT INTO log VALUES(NULL, ?, ?, ?)", rows)
	}
}

// clients repeat their operations until the end, and collect the latencies by kind.
type clients struct {
	end       time.Time
	running   sync.WaitGroup
	mutex     sync.Mutex
	latencies map[string][]float64
}

func (c *clients) start(kind string, interval time.Duration, operation func()) {
	c.running.Add(1)
	go func() {
		defer c.running.Done()
		var took []float64
		for began := time.Now(); began.Before(c.end); began = time.Now() {
			operation()
			took = append(took, time.Since(began).Seconds()*1000)
			if next := began.Add(interval); next.Before(c.end) {
				time.Sleep(time.Until(next))
			} else {
				break
			}
		}
		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.latencies[kind] = append(c.latencies[kind], took...)
	}()
}

func (c *clients) startReaders(db *sql.DB, nodes int) {
	c.start("get", 5*time.Millisecond, func() { read(db, get, nameOf(rand.Intn(*names))) })
	c.start("list", time.Second, func() {
		if count, _ := read(db, list, nameOf(listedNames)); count != listedNames && count != *names {
			log.Fatalf("a list of %d names expected, found %d", listedNames, count)
		}
	})
	for node := 0; node < nodes; node++ {
		seen := lastID(db)
		c.start("poll", 100*time.Millisecond, func() {
			if count, id := read(db, poll, seen); count > 0 {
				seen = id
			}
		})
	}
}

func main() {
	flag.Parse()
	addresses := strings.Split(*servers, ",")
	db := open(addresses)
	if *fill {
		create(db)
		return
	}
	writes, compacted, began := make(chan write, *writers), lastID(db), time.Now()
	go insertBatches(db, writes)
	all := clients{end: began.Add(time.Duration(*seconds * float64(time.Second))), latencies: map[string][]float64{}}
	all.startReaders(db, len(addresses))
	all.start("delete", time.Second, func() {
		last := lastID(db)
		execAll(db, compact, [][]any{{compacted, last}})
		compacted = last
	})
	for writer := 0; writer < *writers; writer++ {
		all.start("write", 0, func() {
			it := write{nameOf(rand.Intn(*names)), newValue(), make(chan struct{})}
			writes <- it
			<-it.done
		})
	}
	all.running.Wait()
	figures := map[string]float64{"writes": float64(len(all.latencies["write"])), "seconds": time.Since(began).Seconds()}
	for kind, took := range all.latencies {
		sort.Float64s(took)
		figures[kind+" ms"] = took[len(took)/2]
	}
	check(json.NewEncoder(os.Stdout).Encode(figures))
}
