/* A program that has nothing to do with a cluster, and prints what it sees of SQLite. usage: ordinary vfs|extension */

#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* A default VFS that keeps its state behind the structure. */
struct wrapper {
    sqlite3_vfs vfs;
    sqlite3_vfs *below;
    int calls;
};

static sqlite3_vfs *below(sqlite3_vfs *vfs)
{
    ((struct wrapper *)vfs)->calls++;
    return ((struct wrapper *)vfs)->below;
}

static int current_time(sqlite3_vfs *vfs, sqlite3_int64 *out)
{
    sqlite3_vfs *next = below(vfs);
    return next->xCurrentTimeInt64(next, out);
}

static int pause_for(sqlite3_vfs *vfs, int microseconds)
{
    sqlite3_vfs *next = below(vfs);
    return next->xSleep(next, microseconds);
}

static int use(void)
{
    sqlite3 *db;
    int code = sqlite3_open("ordinary.db", &db) || sqlite3_exec(db, "SELECT datetime('now')", 0, 0, 0);
    sqlite3_sleep(1);
    sqlite3_close(db);
    return code;
}

static int own_vfs(void)
{
    struct wrapper *own = calloc(1, sizeof *own);
    own->below = sqlite3_vfs_find(NULL);
    own->vfs = *own->below;
    own->vfs.zName = "own";
    own->vfs.xCurrentTimeInt64 = current_time;
    own->vfs.xSleep = pause_for;
    sqlite3_vfs_register(&own->vfs, 1);
    int code = use();
    printf("%d calls\n", own->calls);
    sqlite3_vfs_unregister(&own->vfs);
    memset(own, 0xff, sizeof *own);
    return code || use();
}

static int runs;

/* An automatic extension that opens another database. */
static int extension(sqlite3 *db, char **error, const void *table)
{
    (void)db, (void)error, (void)table;
    return runs++ ? SQLITE_OK : use();
}

int main(int count, char **arguments)
{
    alarm(100);
    if (count > 1 && !strcmp(arguments[1], "vfs"))
        return own_vfs();
    sqlite3_auto_extension((void (*)(void))extension);
    int code = use();
    printf("%d runs\n", runs);
    return code;
}
