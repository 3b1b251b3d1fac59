/* For LD_PRELOAD: SQLite's allocations fail at random. ALLOCATION_RULE names a file with a `struct rule`, which the scenario changes. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sqlite3.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>

struct rule {
    atomic_int one_in; /* 0: none fails */
    atomic_int burst;  /* failures in a row, in one thread */
    atomic_int hides;  /* the control: a statement without memory reports success */
    atomic_int failed;
};

static struct rule *rule;
static sqlite3_mem_methods real;
static int (*real_step)(sqlite3_stmt *);

static int fails(void) {
    static __thread int left;
    int one_in = rule->one_in;
    if (!one_in) return left = 0;
    if (!left && random() % one_in == 0) left = rule->burst;
    if (!left) return 0;
    left--;
    rule->failed++;
    return 1;
}

static void *allocate(int size) { return fails() ? NULL : real.xMalloc(size); }
static void *resize(void *old, int size) { return fails() ? NULL : real.xRealloc(old, size); }

int sqlite3_step(sqlite3_stmt *statement) {
    int code = real_step(statement);
    return code == SQLITE_NOMEM && rule->hides ? SQLITE_DONE : code;
}

__attribute__((constructor)) static void install(void) {
    real_step = dlsym(RTLD_NEXT, "sqlite3_step");
    rule = mmap(NULL, sizeof *rule, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("ALLOCATION_RULE"), O_RDWR | O_CLOEXEC), 0);
    if (rule == MAP_FAILED || sqlite3_config(SQLITE_CONFIG_GETMALLOC, &real)) abort();
    sqlite3_mem_methods own = real;
    own.xMalloc = allocate;
    own.xRealloc = resize;
    if (sqlite3_config(SQLITE_CONFIG_MALLOC, &own)) abort();
}
