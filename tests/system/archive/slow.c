/* For LD_PRELOAD: delays each listing of a directory below $SLOW_STORE, as a distant store does. */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

DIR *opendir(const char *path)
{
	const char *store = getenv("SLOW_STORE");
	if (store != NULL && strncmp(path, store, strlen(store)) == 0) {
		usleep(50000);
	}
	int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
	return directory < 0 ? NULL : fdopendir(directory);
}
