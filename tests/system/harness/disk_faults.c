/* For LD_PRELOAD. Writes and syncs hang while the file $DISK_HANGS exists: in all threads, or in those with the name
 * $DISK_HANGS_THREAD. If the file is not empty, they fail with its size as errno. With $DISK_IGNORES_SYNCS, syncs do nothing. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

/* Returns whether the call fails. */
static int hang(void)
{
	const char *flag = getenv("DISK_HANGS"), *only = getenv("DISK_HANGS_THREAD");
	char name[16];
	struct stat found;
	if (only != NULL && (prctl(PR_GET_NAME, name) != 0 || strcmp(name, only) != 0)) {
		return 0;
	}
	while (flag != NULL && stat(flag, &found) == 0) {
		if (found.st_size > 0) {
			errno = (int)found.st_size;
			return 1;
		}
		usleep(20000);
	}
	return 0;
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at)
{
	if (hang()) {
		return -1;
	}
	return REAL(pwrite64)(fd, bytes, count, at);
}

int fdatasync(int fd)
{
	if (hang()) {
		return -1;
	}
	return getenv("DISK_IGNORES_SYNCS") ? 0 : REAL(fdatasync)(fd);
}

int fsync(int fd)
{
	if (hang()) {
		return -1;
	}
	return getenv("DISK_IGNORES_SYNCS") ? 0 : REAL(fsync)(fd);
}
