/* For LD_PRELOAD. Delays each write of server-info, so that whatever can overtake it does. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at)
{
	char link[32], path[4096] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/server-info") != NULL) {
		fputs("server-info is delayed\n", stderr);
		sleep(2);
	}
	return ((__typeof__(pwrite64) *)dlsym(RTLD_NEXT, "pwrite64"))(fd, bytes, count, at);
}
