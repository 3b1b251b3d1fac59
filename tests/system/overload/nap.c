/* For LD_PRELOAD: gives each connection two SQL functions. nap() blocks while the file $NAP exists, and count_call() returns the number
 * of its calls in the process. */
#include <sqlite3ext.h>
#include <stdlib.h>
#include <unistd.h>

SQLITE_EXTENSION_INIT1

static void nap(sqlite3_context *context, int count, sqlite3_value **values)
{
	(void)count, (void)values;
	while (access(getenv("NAP"), F_OK) == 0) {
		usleep(200000);
	}
	sqlite3_result_int(context, 1);
}

static void count_call(sqlite3_context *context, int count, sqlite3_value **values)
{
	static _Atomic int calls;
	(void)count, (void)values;
	sqlite3_result_int(context, ++calls);
}

static int add_function(sqlite3 *db, char **error, const sqlite3_api_routines *api)
{
	(void)error;
	SQLITE_EXTENSION_INIT2(api);
	sqlite3_create_function(db, "count_call", 0, SQLITE_UTF8, NULL, count_call, NULL, NULL);
	return sqlite3_create_function(db, "nap", 0, SQLITE_UTF8, NULL, nap, NULL, NULL);
}

#undef sqlite3_auto_extension

/* Wrappers such as taskset have no SQLite. */
#pragma weak sqlite3_auto_extension

__attribute__((constructor)) static void install(void)
{
	if (sqlite3_auto_extension != NULL) {
		sqlite3_auto_extension((void (*)(void))add_function);
	}
}
