package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"strings"
	"time"

	"github.com/canonical/go-dqlite/v3/driver"
)

const (
	schemaBytes = 300_000
	usedKinds   = 12  // the tables of the other kinds stay empty
	entities    = 100 // of each used kind
	settings    = 5   // of each entity
	maxRetries  = 250

	commonSchema = `CREATE TABLE states(id INTEGER PRIMARY KEY, name TEXT NOT NULL);
INSERT INTO states VALUES(0, 'running'), (1, 'stopped');
CREATE TABLE changes(id INTEGER PRIMARY KEY AUTOINCREMENT, kind INTEGER NOT NULL, action TEXT NOT NULL, uuid TEXT NOT NULL,
    at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP);`

	// In these texts, # is the number of a kind of entity.
	kindSchema = `CREATE TABLE entity#(
    uuid TEXT NOT NULL PRIMARY KEY,
    name TEXT NOT NULL CHECK (name <> ''),
    description TEXT NOT NULL DEFAULT '',
    revision INTEGER NOT NULL DEFAULT 0,
    state_id INTEGER NOT NULL DEFAULT 0,
    updated_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
    CONSTRAINT entity#_has_state FOREIGN KEY (state_id) REFERENCES states(id));
CREATE UNIQUE INDEX entity#_by_name ON entity#(name);
CREATE TABLE setting#(
    entity_uuid TEXT NOT NULL,
    key TEXT NOT NULL,
    value TEXT,
    PRIMARY KEY (entity_uuid, key),
    CONSTRAINT setting#_has_entity FOREIGN KEY (entity_uuid) REFERENCES entity#(uuid));
CREATE VIEW status# AS SELECT e.uuid, e.name, e.description, e.revision, e.updated_at, s.name AS state
    FROM entity# AS e JOIN states AS s ON s.id = e.state_id;
CREATE TRIGGER entity#_inserted AFTER INSERT ON entity# FOR EACH ROW
    BEGIN INSERT INTO changes(kind, action, uuid) VALUES(#, 'insert', NEW.uuid); END;
CREATE TRIGGER entity#_updated AFTER UPDATE ON entity# FOR EACH ROW
    WHEN NEW.name <> OLD.name OR NEW.description <> OLD.description OR NEW.revision <> OLD.revision OR NEW.state_id <> OLD.state_id
    BEGIN INSERT INTO changes(kind, action, uuid) VALUES(#, 'update', NEW.uuid); END;
CREATE TRIGGER entity#_deleted AFTER DELETE ON entity# FOR EACH ROW
    BEGIN INSERT INTO changes(kind, action, uuid) VALUES(#, 'delete', OLD.uuid); END;`

	series       = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) "
	fillEntities = series + "INSERT INTO entity#(uuid, name) SELECT hex(randomblob(18)), 'entity-' || i FROM n;"
	fillSettings = series + "INSERT INTO setting# SELECT uuid, 'key-' || i, hex(randomblob(10)) FROM entity#, n;"
)

// A model is one database.
type model struct {
	db                        *sql.DB
	lastChange, polledChanges int
}

func ofKind(kind int, text string) string { return strings.ReplaceAll(text, "#", fmt.Sprint(kind)) }

func (m *model) create() {
	steps := []string{commonSchema}
	for kind := range schemaBytes / len(kindSchema) {
		steps = append(steps, ofKind(kind, kindSchema))
	}
	for kind := range usedKinds {
		steps = append(steps, ofKind(kind, fmt.Sprintf(fillEntities+fillSettings, entities, settings)))
	}
	m.transact(func(t *transaction) {
		for _, step := range steps {
			t.execute(step)
		}
		t.execute("DELETE FROM changes")
	})
}

// connect fills the pool with connections that have parsed the schema.
func (m *model) connect(count int) {
	m.db.SetMaxOpenConns(count)
	m.db.SetMaxIdleConns(count)
	for range count {
		c := must(m.db.Conn(ctx))
		defer c.Close()
		must(c.ExecContext(ctx, "PRAGMA foreign_keys = ON"))
		check(c.QueryRowContext(ctx, "SELECT count(*) FROM states").Scan(new(int)))
	}
}

// visit reads an entity, and may then change it. The new revision comes from the read, so a lost update would show in `storedChanges`.
func (m *model) visit(kind, entity int, writes bool) (retries int) {
	return m.transact(func(t *transaction) {
		var uuid, ignored string
		var revision, rows int
		count := func() { rows++ }
		t.query(ofKind(kind, "SELECT uuid FROM entity# WHERE name = ?"), fmt.Sprint("entity-", entity), count, &uuid)
		t.query(ofKind(kind, "SELECT revision, state, updated_at FROM status# WHERE uuid = ?"), uuid, count, &revision, &ignored, &ignored)
		t.query(ofKind(kind, "SELECT key, value FROM setting# WHERE entity_uuid = ?"), uuid, count, &ignored, &ignored)
		if t.err == nil && rows != 2+settings {
			log.Fatalf("%d rows expected, found %d", 2+settings, rows)
		}
		if writes {
			t.execute(ofKind(kind, "UPDATE entity# SET revision = ?, updated_at = CURRENT_TIMESTAMP WHERE uuid = ?"), revision+1, uuid)
			t.execute(ofKind(kind, "UPDATE setting# SET value = ? WHERE entity_uuid = ? AND key = 'key-1'"), fmt.Sprint(revision), uuid)
		}
	})
}

func (m *model) poll() {
	var last, total int
	m.transact(func(t *transaction) {
		var count int
		last, total = m.lastChange, 0
		t.query("SELECT max(id), count(*), kind, uuid FROM changes WHERE id > ? GROUP BY kind, uuid ORDER BY 1", last,
			func() { total += count }, &last, &count, new(int), new(string))
	})
	m.lastChange = last
	m.polledChanges += total
}

func (m *model) storedChanges() (total int) {
	m.transact(func(t *transaction) {
		var revision int
		total = 0
		for kind := range usedKinds {
			t.query(ofKind(kind, "SELECT revision FROM entity# WHERE revision > ?"), 0, func() { total += revision }, &revision)
		}
	})
	return total
}

// transact repeats a transaction while the database is busy. Any other error ends the program.
func (m *model) transact(body func(*transaction)) (retries int) {
	c := must(m.db.Conn(ctx))
	defer c.Close()
	for pause := time.Millisecond; ; pause = min(pause*3/2, 100*time.Millisecond) {
		t := transaction{conn: c}
		t.execute("BEGIN")
		body(&t)
		t.execute("COMMIT")
		if !t.mayRepeat() || retries == maxRetries {
			check(t.err)
			return retries
		}
		// Fails if the error has ended the transaction. After any other failure, the next BEGIN fails too.
		c.ExecContext(ctx, "ROLLBACK")
		retries++
		time.Sleep(pause/2 + time.Duration(rand.Int63n(int64(pause))))
	}
}

// A transaction skips all statements after its first error.
type transaction struct {
	conn    *sql.Conn
	err     error
	columns int // of the last statement
}

// mayRepeat also accepts the failure with which the C library ends a query now and then: its code is the number of columns.
func (t *transaction) mayRepeat() bool {
	var failure driver.Error
	return errors.As(t.err, &failure) && (failure.Code&0xff == driver.ErrBusy || t.columns > 0 && failure.Code == t.columns)
}

func (t *transaction) execute(text string, args ...any) {
	if t.err == nil {
		t.columns = 0
		_, t.err = t.conn.ExecContext(ctx, text, args...)
	}
}

// query scans each row into `cells`, and then calls `each`.
func (t *transaction) query(text string, arg any, each func(), cells ...any) {
	if t.err != nil {
		return
	}
	t.columns = len(cells)
	var rows *sql.Rows
	if rows, t.err = t.conn.QueryContext(ctx, text, arg); t.err != nil {
		return
	}
	for rows.Next() {
		check(rows.Scan(cells...))
		each()
	}
	t.err = rows.Err()
}
