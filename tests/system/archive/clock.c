/* For LD_PRELOAD: moves the wall clock by the seconds that the symbolic link $CLOCK_OFFSET has as its target. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *time)
{
	if (syscall(SYS_clock_gettime, id, time) != 0) {
		return -1;
	}
	const char *link = id == CLOCK_REALTIME ? getenv("CLOCK_OFFSET") : NULL;
	char seconds[32] = {0};
	int saved = errno;
	if (link != NULL && readlink(link, seconds, sizeof seconds - 1) > 0) {
		time->tv_sec += atol(seconds);
	}
	errno = saved;
	return 0;
}
