/* For LD_PRELOAD: writes to an eventfd use writev, so that errors which strace injects into write do not hit them.
 *
 * Such a write wakes another thread, and never fails with EIO or ENOSPC.
 */
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

ssize_t write(int fd, const void *data, size_t size)
{
	char link[32], target[32] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	if (readlink(link, target, sizeof target - 1) > 0 && strcmp(target, "anon_inode:[eventfd]") == 0) {
		return writev(fd, &(struct iovec){(void *)data, size}, 1);
	}
	return syscall(SYS_write, fd, data, size);
}
