/* For LD_PRELOAD, under this library or a C library. While the file $SLOW_SYNCS exists, one durable write in $SLOW_SYNCS_ONE_IN waits for
 * $SLOW_SYNCS_MS. $SLOW_SYNCS_SEED chooses which. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ({ static __typeof__(name) *real; real ?: (real = dlsym(RTLD_NEXT, #name)); })
enum { POLL_MS = 100 };

static const char *flag;
static long delay_ms, one_in;
static unsigned seed;

__attribute__((constructor)) static void configure(void)
{
	flag = getenv("SLOW_SYNCS");
	if (flag != NULL) {
		delay_ms = atol(getenv("SLOW_SYNCS_MS"));
		one_in = atol(getenv("SLOW_SYNCS_ONE_IN"));
		seed = atol(getenv("SLOW_SYNCS_SEED"));
	}
}

static int is_slow(void)
{
	return flag != NULL && access(flag, F_OK) == 0;
}

static int is_chosen(void)
{
	static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
	pthread_mutex_lock(&mutex);
	int drawn = rand_r(&seed);
	pthread_mutex_unlock(&mutex);
	return drawn % one_in == 0;
}

static long long now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static void delay(void)
{
	if (!is_slow() || !is_chosen()) {
		return;
	}
	long long end = now_ms() + delay_ms;
	for (long long left = delay_ms; left > 0 && is_slow(); left = end - now_ms()) {
		usleep(1000 * (left < POLL_MS ? left : POLL_MS));
	}
}

int fdatasync(int fd)
{
	delay();
	return REAL(fdatasync)(fd);
}

int fsync(int fd)
{
	delay();
	return REAL(fsync)(fd);
}

/* The C libraries append to their logs with io_submit. */
long syscall(long number, ...)
{
	long arg[6];
	va_list list;
	va_start(list, number);
	for (int i = 0; i < 6; i++) {
		arg[i] = va_arg(list, long);
	}
	va_end(list);
	if (number == SYS_io_submit && is_slow()) {
		/* After this refusal they write from a worker thread, so the delay does not block their event loop. */
		if ((*(struct iocb **)arg[2])->aio_rw_flags & RWF_NOWAIT) {
			errno = EAGAIN;
			return -1;
		}
		delay();
	}
	return REAL(syscall)(number, arg[0], arg[1], arg[2], arg[3], arg[4], arg[5]);
}
