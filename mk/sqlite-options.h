/* The options of the SQLite in static builds and in the loadable library: those of Debian's,
 * so that the same SQL works on all nodes of a cluster.
 *
 * The differences: the amalgamation's parser has no LIMIT for UPDATE and DELETE; lookaside memory stays on, which saves calls of
 * malloc; fts3_tokenizer() takes no pointers. */
#define SQLITE_ALLOW_ROWID_IN_VIEW 1
#define SQLITE_ENABLE_COLUMN_METADATA 1
#define SQLITE_ENABLE_DBSTAT_VTAB 1
#define SQLITE_ENABLE_FTS3 1
#define SQLITE_ENABLE_FTS3_PARENTHESIS 1
#define SQLITE_ENABLE_FTS4 1
#define SQLITE_ENABLE_FTS5 1
#define SQLITE_ENABLE_MATH_FUNCTIONS 1
#define SQLITE_ENABLE_PREUPDATE_HOOK 1
#define SQLITE_ENABLE_RTREE 1
#define SQLITE_ENABLE_SESSION 1
#define SQLITE_ENABLE_STMTVTAB 1
#define SQLITE_ENABLE_UNLOCK_NOTIFY 1
#define SQLITE_LIKE_DOESNT_MATCH_BLOBS 1
#define SQLITE_MAX_DEFAULT_PAGE_SIZE 32768
#define SQLITE_MAX_SCHEMA_RETRY 25
#define SQLITE_MAX_VARIABLE_NUMBER 250000
#define SQLITE_SECURE_DELETE 1
#define SQLITE_SOUNDEX 1
#define SQLITE_THREADSAFE 1
#define SQLITE_USE_URI 1

/* What SQLite's configure script would find. */
#define HAVE_FDATASYNC 1
#define HAVE_GMTIME_R 1
#define HAVE_ISNAN 1
#define HAVE_LOCALTIME_R 1
#define HAVE_USLEEP 1
