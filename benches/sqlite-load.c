/* The load of benches/load on a database of SQLite, by processes that know libsqlite3 alone.
 *
 * usage: sqlite-load DATABASE [connections=16] [seconds=5] [warmup=1] [reads=0|100] [queries=K] [statements=K] [keys=N cache_mib=M]
 *
 * Each connection is a process. Its statements are prepared. It writes a random row, or reads one with `reads=100`; with `queries` or
 * `statements` it reads and then writes so many in one transaction. Prints how many operations were done per second, and as `fairness` those
 * of the unluckiest process divided by the mean. With `cache_mib` the table is there already, and the connections share that cache.
 */
#define _GNU_SOURCE
#include <sqlite3.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PROCESSES_MAX 256

/* What the processes share. */
struct run {
	volatile bool over;
	struct {
		volatile unsigned long done;
		char apart[56];
	} each[PROCESSES_MAX];
};

static unsigned connections = 16, reads, queries, statements, keys = 10000, cache_mib;
static double seconds = 5, warmup = 1;
static sqlite3 *database;

static void check(const char *what, int code)
{
	if (code != SQLITE_OK) {
		fprintf(stderr, "%s: %d %s\n", what, sqlite3_extended_errcode(database), sqlite3_errmsg(database));
		exit(1);
	}
}

static void execute(const char *sql)
{
	check(sql, sqlite3_exec(database, sql, NULL, NULL, NULL));
}

static void open_database(const char *name)
{
	check(name, sqlite3_open(name, &database));
	check("timeout", sqlite3_busy_timeout(database, 60000));
}

static void create(const char *name)
{
	open_database(name);
	execute("PRAGMA journal_mode = WAL");
	execute("CREATE TABLE load(key INTEGER PRIMARY KEY, value BLOB)");
	execute("WITH RECURSIVE k(key) AS (VALUES(0) UNION ALL SELECT key + 1 FROM k WHERE key < 9999) INSERT INTO load SELECT key, randomblob(100) FROM k");
	check("close", sqlite3_close(database));
}

static sqlite3_stmt *prepare(const char *sql)
{
	sqlite3_stmt *statement;
	check(sql, sqlite3_prepare_v2(database, sql, -1, &statement, NULL));
	return statement;
}

static void run(sqlite3_stmt *statement, long key)
{
	if (sqlite3_bind_parameter_count(statement) > 0) {
		check("bind", sqlite3_bind_int64(statement, 1, key));
	}
	while (sqlite3_step(statement) == SQLITE_ROW) {
	}
	check(sqlite3_sql(statement), sqlite3_reset(statement));
}

static void work(const char *name, struct run *shared, unsigned number)
{
	open_database(name);
	sqlite3_stmt *read = prepare("SELECT value FROM load WHERE key = ?");
	sqlite3_stmt *write = prepare("REPLACE INTO load(key, value) VALUES(?, zeroblob(100))");
	sqlite3_stmt *begin = prepare(statements > 0 ? "BEGIN IMMEDIATE" : "BEGIN"), *commit = prepare("COMMIT");
	unsigned short seed[3] = {(unsigned short)number};
	if (cache_mib > 0) {
		execute(sqlite3_mprintf("PRAGMA cache_size = -%u", cache_mib * 1024 / connections));
	} else {
		/* What is measured is work on pages that are in memory, as those of a program that has run for a while. */
		run(prepare("SELECT sum(length(value)) FROM load"), 0);
	}
	while (!shared->over) {
		if (queries + statements == 0) {
			run(reads > 0 ? read : write, nrand48(seed) % keys);
		} else {
			run(begin, 0);
			for (unsigned i = 0; i < queries + statements; i++) {
				run(i < queries ? read : write, nrand48(seed) % keys);
			}
			run(commit, 0);
		}
		shared->each[number].done++;
	}
}

static void set_option(const char *option)
{
	if (sscanf(option, "connections=%u", &connections) != 1 && sscanf(option, "seconds=%lf", &seconds) != 1 &&
	    sscanf(option, "warmup=%lf", &warmup) != 1 && sscanf(option, "reads=%u", &reads) != 1 &&
	    sscanf(option, "keys=%u", &keys) != 1 && sscanf(option, "cache_mib=%u", &cache_mib) != 1 &&
	    sscanf(option, "queries=%u", &queries) != 1 && sscanf(option, "statements=%u", &statements) != 1) {
		fprintf(stderr, "unknown option %s\n", option);
		exit(2);
	}
}

static double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

int main(int argc, char *argv[])
{
	if (argc < 2) {
		fprintf(stderr, "usage: %s DATABASE [connections=N] [seconds=S] [warmup=S] [reads=100] [queries=K] [statements=K]\n", argv[0]);
		return 2;
	}
	for (int i = 2; i < argc; i++) {
		set_option(argv[i]);
	}
	if (connections == 0 || connections > PROCESSES_MAX) {
		fprintf(stderr, "connections: 1 to %d expected, found %u\n", PROCESSES_MAX, connections);
		return 2;
	}
	struct run *shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (shared == MAP_FAILED) {
		perror("mmap");
		return 1;
	}
	if (cache_mib == 0) {
		create(argv[1]);
	}
	for (unsigned i = 0; i < connections; i++) {
		if (fork() == 0) {
			work(argv[1], shared, i);
			return 0;
		}
	}
	unsigned long before[PROCESSES_MAX], total = 0, least = (unsigned long)-1;
	usleep((useconds_t)(warmup * 1e6));
	double began = now();
	for (unsigned i = 0; i < connections; i++) {
		before[i] = shared->each[i].done;
	}
	usleep((useconds_t)(seconds * 1e6));
	for (unsigned i = 0; i < connections; i++) {
		unsigned long done = shared->each[i].done - before[i];
		total += done;
		least = done < least ? done : least;
	}
	double took = now() - began;
	shared->over = true;
	int status, failed = 0;
	while (wait(&status) > 0) {
		failed |= status;
	}
	printf("{\"%s\": {\"per_second\": %.1f}, \"fairness\": %.3f}\n", reads > 0 ? "reads" : "commits", (double)total / took,
	       total > 0 ? (double)least * connections / (double)total : 0);
	return failed != 0;
}
