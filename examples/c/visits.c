/* Runs a node, and queries it through SQLite's own API: see docs/coding/go-and-c.md. */
#include <dqlite.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

/* Afterwards all connections of the process know dqlite:// URLs and stubs. */
static int load_vfs(void)
{
    sqlite3 *db = NULL;
    char *error = NULL;
    int failed = sqlite3_open(":memory:", &db) || sqlite3_enable_load_extension(db, 1) ||
                 sqlite3_load_extension(db, "libdqlitevfs", NULL, &error);
    if (failed) {
        fprintf(stderr, "libdqlitevfs: %s\n", error ? error : sqlite3_errmsg(db));
    }
    sqlite3_free(error);
    sqlite3_close(db);
    return failed;
}

static int print_row(void *unused, int columns, char **values, char **names)
{
    (void)unused;
    for (int i = 0; i < columns; i++) {
        printf("%s: %s\n", names[i], values[i] ? values[i] : "NULL");
    }
    return 0;
}

static int count_visit(void)
{
    const char *sql = "CREATE TABLE IF NOT EXISTS visits(time);"
                      "INSERT INTO visits VALUES(datetime());"
                      "SELECT count(*) AS visits FROM visits";
    sqlite3 *db = NULL;
    int failed = sqlite3_open("dqlite://127.0.0.1:9002/app", &db) || sqlite3_exec(db, sql, print_row, NULL, NULL);
    if (failed) {
        fprintf(stderr, "sql: %s\n", sqlite3_errmsg(db));
    }
    sqlite3_close(db);
    return failed;
}

int main(void)
{
    dqlite_server *server = NULL;

    /* The first start stores the address in this directory, and later starts use that one. */
    mkdir("visits-data", 0700);
    /* Lets dqlite:// connections read and write through this node. */
    setenv("LIBDQLITE_PAGES", "write", 1);
    /* Further servers call dqlite_server_set_auto_join() instead of dqlite_server_set_auto_bootstrap(). */
    int failed = dqlite_server_create("visits-data", &server) || dqlite_server_set_address(server, "127.0.0.1:9002") ||
                 dqlite_server_set_auto_bootstrap(server, true) || dqlite_server_start(server);
    if (failed) {
        fprintf(stderr, "server: %s\n", dqlite_server_errmsg(server));
    } else {
        failed = load_vfs() || count_visit();
        dqlite_server_stop(server);
    }
    dqlite_server_destroy(server);
    return failed;
}
