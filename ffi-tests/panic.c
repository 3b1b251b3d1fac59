/* A panic ends at the C API: the call gives its value for a failure, and the program goes on. The clock fails on
 * purpose, which the library's language answers with a panic. */
#include "check.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <time.h>

static int broken;

/* Takes the place of the C library's, for the library under test as well. */
#ifndef SYS_clock_gettime64
int clock_gettime(clockid_t clock, struct timespec *now)
{
    if (broken) {
        errno = EINVAL;
        return -1;
    }
    return (int)syscall(SYS_clock_gettime, clock, now);
}
#else
/* What the library calls on 32 bits, so that its clock works after 2038. */
int broken_clock(clockid_t clock, void *now) __asm__("__clock_gettime64");
int broken_clock(clockid_t clock, void *now)
{
    if (broken) {
        errno = EINVAL;
        return -1;
    }
    return (int)syscall(SYS_clock_gettime64, clock, now);
}
#endif

int main(void)
{
    int nowhere = open("/dev/null", O_WRONLY), errors = dup(STDERR_FILENO);
    dqlite_node_id id;

    /* Printing a backtrace frees large blocks, for which the library's allocator reads the clock too. */
    setenv("RUST_BACKTRACE", "1", 1);
    INT("an id with a clock", 1, dqlite_generate_node_id("a") != 0);
    /* The text of the panic. */
    dup2(nowhere, STDERR_FILENO);
    broken = 1;
    id = dqlite_generate_node_id("a");
    broken = 0;
    dup2(errors, STDERR_FILENO);
    INT("an id without a clock", 0, id);
    INT("an id with a clock again", 1, dqlite_generate_node_id("a") != 0);
    return checked();
}
