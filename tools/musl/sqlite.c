/* SQLite for static builds. */
#include "../../mk/sqlite-options.h"

#define SQLITE_EXTRA_INIT_MUTEXED sqlite3_seed_from_kernel

#include <sqlite3.c>

#include <sys/random.h>

/* Without /dev/urandom, SQLite would seed random() and randomblob() with the time and the process ID. */
static int kernel_randomness(sqlite3_vfs *vfs, int size, char *bytes)
{
	return getrandom(bytes, size, 0) == size ? size : unixRandomness(vfs, size, bytes);
}

int sqlite3_seed_from_kernel(const char *unused)
{
	(void)unused;
	sqlite3_vfs_find("unix")->xRandomness = kernel_randomness;
	return SQLITE_OK;
}
