/* For LD_PRELOAD: delays listings below $SLOW_STORE, except those of records. So the end of an archive is stale by the first write. */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

DIR *opendir(const char *path)
{
	const char *store = getenv("SLOW_STORE");
	if (store != NULL && strncmp(path, store, strlen(store)) == 0 && strstr(path + strlen(store), "/log") == NULL) {
		usleep(400000);
	}
	int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
	return directory < 0 ? NULL : fdopendir(directory);
}
