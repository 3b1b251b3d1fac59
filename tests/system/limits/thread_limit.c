/* For LD_PRELOAD: no thread starts while the file $THREAD_LIMIT exists. RLIMIT_NPROC would not apply to root. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*body)(void *), void *argument)
{
	typeof(pthread_create) *next = dlsym(RTLD_NEXT, "pthread_create");
	return access(getenv("THREAD_LIMIT"), F_OK) == 0 ? EAGAIN : next(thread, attributes, body, argument);
}
