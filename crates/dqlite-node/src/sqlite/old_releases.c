/* Stand-ins for functions that rusqlite calls and SQLite 3.34 lacks. The program would not start without them there. */

struct sqlite3;
int sqlite3_changes(struct sqlite3 *db);

/* Since 3.37, where sqlite3_changes() calls it. SQLite must never reach the stand-in, or the two would call each other.
 * So it is hidden from a shared SQLite, and yields to a static one. lld's --wrap would redirect SQLite's own calls too. */
__attribute__((weak, visibility("hidden"))) long long sqlite3_changes64(struct sqlite3 *db)
{
	return sqlite3_changes(db);
}

/* Since 3.38. It always replaces the original, so that rusqlite's errors are the same with every SQLite. */
__attribute__((visibility("hidden"))) int __wrap_sqlite3_error_offset(struct sqlite3 *db)
{
	(void)db;
	return -1; /* The error has no position. */
}
