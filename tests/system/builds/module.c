/* A program that uses SQLite only in a module, as Python does: module MODULE.so DATABASE. With -DMODULE, that module. */
#include <dlfcn.h>
#include <sqlite3.h>
#include <stdio.h>

#ifdef MODULE
#ifdef OWN_SQLITE
int sqlite3_open(const char *path, sqlite3 **db) { return 42; }
#endif

int run(const char *path)
{
	sqlite3 *db;
	int code = sqlite3_open(path, &db);
	return code ? code : sqlite3_exec(db, "CREATE TABLE t AS SELECT 7", NULL, NULL, NULL);
}
#else
int main(int count, char **words)
{
	int (*run)(const char *) = dlsym(dlopen(words[1], RTLD_NOW | RTLD_LOCAL), "run");
	printf("%d", run(words[2]));
	return 0;
}
#endif
