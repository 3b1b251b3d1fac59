/* For LD_PRELOAD: gives each connection the SQL function nap(), which blocks while the file $NAP exists. */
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

static int add_function(sqlite3 *db, char **error, const sqlite3_api_routines *api)
{
	(void)error;
	SQLITE_EXTENSION_INIT2(api);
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
