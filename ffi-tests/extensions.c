/* The functions that the C library lacks: restore, inspection, export, and those for managed servers. */
#include <sqlite3.h>

#include "check.h"

enum { ID = 7, TEXT_BYTES = 4096 };

static char address[64], metrics[64];

/* Appends a finding as a line. */
static void keep(void *arg, const char *kind, const char *text)
{
    char *lines = arg;
    snprintf(lines + strlen(lines), TEXT_BYTES - strlen(lines), "%s: %s\n", kind, text);
}

static void contains(const char *text, const char *part)
{
    PREFIX("a part", part, strstr(text, part) != NULL ? part : text);
}

static int keep_number(void *arg, int count, char **values, char **names)
{
    (void)count;
    (void)names;
    *(int *)arg = atoi(values[0]);
    return 0;
}

/* Runs SQL on a file. Returns the first value of the last row. */
static int run_sql(const char *path, const char *sql)
{
    sqlite3 *db;
    int number = -1;
    INT("open", SQLITE_OK, sqlite3_open(path, &db));
    INT(sql, SQLITE_OK, sqlite3_exec(db, sql, keep_number, &number, NULL));
    INT("close", SQLITE_OK, sqlite3_close(db));
    return number;
}

/* Waits until the answer of /readyz has this part. */
static void await_readiness(const char *part)
{
    static const char request[] = "GET /readyz HTTP/1.0\r\n\r\n";
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_port = htons(atoi(strchr(metrics, ':') + 1))};
    char answer[TEXT_BYTES] = "";
    in.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    for (int tries = 0; tries < 600 && strstr(answer, part) == NULL; tries++) {
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        usleep(50000);
        if (connect(fd, (struct sockaddr *)&in, sizeof in) == 0 && send(fd, request, strlen(request), MSG_NOSIGNAL) > 0) {
            ssize_t len = recv(fd, answer, sizeof answer - 1, MSG_WAITALL);
            answer[len > 0 ? len : 0] = '\0';
        }
        close(fd);
    }
    contains(answer, part);
}

static void restore(const char *dir, const char *file)
{
    const char *name = "app";
    dqlite_node *n;
    run_sql(file, "CREATE TABLE t(a); INSERT INTO t VALUES(42)");
    INT("create", 0, dqlite_node_create(ID, address, dir, &n));
    INT("check before start", DQLITE_MISUSE, dqlite_node_check(n));
    INT("restore without files", DQLITE_MISUSE, dqlite_node_restore(n, &name, NULL, 1));
    INT("restore", 0, dqlite_node_restore(n, &name, &file, 1));
    INT("restore again", DQLITE_ERROR, dqlite_node_restore(n, &name, &file, 1));
    PREFIX("why", "dqlite_node_restore(): ", dqlite_node_errmsg(n));
    INT("bind", 0, dqlite_node_set_bind_address(n, address));
    INT("start", 0, dqlite_node_start(n));
    INT("check", 0, dqlite_node_check(n));
    INT("stop", 0, dqlite_node_stop(n));
    dqlite_node_destroy(n);
}

static void take_over(const char *dir)
{
    dqlite_node_info_ext own = {sizeof own, ID, (uintptr_t)address, 0};
    char found[TEXT_BYTES] = "";
    dqlite_server *s;
    free_address(metrics, sizeof metrics);
    setenv("LIBDQLITE_METRICS", metrics, 1);
    INT("create", 0, dqlite_server_create(dir, &s));
    INT("no failure yet", 0, dqlite_server_errcode(s));
    TEXT("no failure yet", "", dqlite_server_errmsg(s));
    INT("check before start", 1, dqlite_server_check(s));
    INT("kind", DQLITE_SERVER_FAILED, dqlite_server_errcode(s));
    INT("no voters", 1, dqlite_server_set_role_targets(s, 0, 0));
    INT("targets", 0, dqlite_server_set_role_targets(s, 3, 1));
    INT("another id", 1, dqlite_server_take_over(s, ID + 1, &own, 1));
    TEXT("why", "take over: servers: expected node 8 among them", dqlite_server_errmsg(s));
    INT("take over", 0, dqlite_server_take_over(s, ID, &own, 1));
    INT("two lines", 1, dqlite_server_set_not_ready(s, "a\nb"));
    INT("not ready", 0, dqlite_server_set_not_ready(s, "it is warming up"));

    INT("start", 0, dqlite_server_start(s));
    INT("id", ID, dqlite_server_get_id(s));
    INT("check", 0, dqlite_server_check(s));
    await_readiness("it is warming up");
    INT("ready", 0, dqlite_server_set_not_ready(s, NULL));
    await_readiness(" 200 ");
    INT("inspect while it runs", DQLITE_ERROR, dqlite_directory_inspect(dir, ID, keep, found));
    PREFIX("why", "error: ", found);
    INT("stop", 0, dqlite_server_stop(s));
    dqlite_server_destroy(s);
}

static void inspect(const char *dir)
{
    char found[TEXT_BYTES] = "", member[128];
    INT("inspect without a function", DQLITE_MISUSE, dqlite_directory_inspect(dir, ID, NULL, NULL));
    INT("inspect", 0, dqlite_directory_inspect(dir, ID, keep, found));
    PREFIX("log", "log: up to entry ", found);
    contains(found, "database: app, 8192 bytes\n");
    snprintf(member, sizeof member, "member: %s, voter, with the id 7\n", address);
    contains(found, member);
}

static void export_database(const char *dir, const char *file)
{
    char found[TEXT_BYTES] = "";
    INT("export of another", DQLITE_ERROR, dqlite_directory_export(dir, "other", 0, file, keep, found));
    contains(found, "error: there is no database 'other'");
    INT("export of the future", DQLITE_ERROR, dqlite_directory_export(dir, "app", 1ULL << 40, file, keep, found));
    contains(found, "error: position 1099511627776 is too late");
    INT("export", 0, dqlite_directory_export(dir, "app", 0, file, keep, found));
    contains(found, "\nposition: ");
    INT("row", 42, run_sql(file, "SELECT a FROM t"));
}

int main(void)
{
    char *dir = directory("node"), file[256];
    free_address(address, sizeof address);
    snprintf(file, sizeof file, "%s/app.db", check_root);
    restore(dir, file);
    INT("unlink", 0, unlink(file));
    take_over(dir);
    inspect(dir);
    export_database(dir, file);
    free(dir);
    return checked();
}
