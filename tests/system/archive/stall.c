/* A disk that stalls: syncs wait while the file named by STALL_FILE exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd)
{
	while (access(getenv("STALL_FILE"), F_OK) == 0) {
		usleep(10000);
	}
	return syscall(SYS_fdatasync, fd);
}
