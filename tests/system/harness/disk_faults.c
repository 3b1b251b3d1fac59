/* For LD_PRELOAD. Writes and syncs hang while the file $DISK_HANGS exists: in all threads, or in those with the name
 * $DISK_HANGS_THREAD. With $DISK_IGNORES_SYNCS, syncs do nothing. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

static void hang(void)
{
	const char *flag = getenv("DISK_HANGS"), *only = getenv("DISK_HANGS_THREAD");
	char name[16];
	if (only != NULL && (prctl(PR_GET_NAME, name) != 0 || strcmp(name, only) != 0)) {
		return;
	}
	while (flag != NULL && access(flag, F_OK) == 0) {
		usleep(20000);
	}
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at)
{
	hang();
	return REAL(pwrite64)(fd, bytes, count, at);
}

int fdatasync(int fd)
{
	hang();
	return getenv("DISK_IGNORES_SYNCS") ? 0 : REAL(fdatasync)(fd);
}

int fsync(int fd)
{
	hang();
	return getenv("DISK_IGNORES_SYNCS") ? 0 : REAL(fsync)(fd);
}
