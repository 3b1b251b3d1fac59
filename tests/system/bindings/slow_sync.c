/* For LD_PRELOAD: each sync takes 150 ms while the file named by SLOW_FILE exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd)
{
	if (access(getenv("SLOW_FILE"), F_OK) == 0) {
		usleep(150000);
	}
	return syscall(SYS_fdatasync, fd);
}
