/* Counts its own runs in a replicated database. Usage: visits [DIRECTORY [OPTIONS]] */
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>

static void check(sqlite3 *db, int code)
{
    if (code != SQLITE_OK && code != SQLITE_ROW) {
        fprintf(stderr, "%s\n", sqlite3_errmsg(db));
        exit(1);
    }
}

int main(int argc, char **argv)
{
    sqlite3 *control, *db;
    sqlite3_stmt *start, *count;
    char *error = NULL;

    sqlite3_open(":memory:", &control);
    sqlite3_db_config(control, SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1, NULL);
    if (sqlite3_load_extension(control, "libdqliteembed", NULL, &error) != SQLITE_OK) {
        fprintf(stderr, "%s\n", error ? error : "cannot load libdqliteembed");
        return 1;
    }
    check(control, sqlite3_prepare_v2(control, "SELECT dqlite_database(dqlite_start(?, ?), 'app')", -1, &start, NULL));
    sqlite3_bind_text(start, 1, argc > 1 ? argv[1] : "data", -1, SQLITE_STATIC);
    sqlite3_bind_text(start, 2, argc > 2 ? argv[2] : "{}", -1, SQLITE_STATIC);
    check(control, sqlite3_step(start));
    int opened = sqlite3_open((const char *)sqlite3_column_text(start, 0), &db);
    check(db, opened);
    sqlite3_finalize(start);
    sqlite3_close(control);

    check(db, sqlite3_exec(db, "CREATE TABLE IF NOT EXISTS visits (at); INSERT INTO visits VALUES (datetime())", NULL, NULL, NULL));
    check(db, sqlite3_prepare_v2(db, "SELECT count(*) FROM visits", -1, &count, NULL));
    check(db, sqlite3_step(count));
    printf("%d\n", sqlite3_column_int(count, 0));
    sqlite3_finalize(count);
    sqlite3_close(db);
    return 0; /* The node hands over and stops. */
}
