/* For LD_PRELOAD: a seccomp filter, and in a snap also AppArmor's rule for abstract sockets.
 * confinement.py writes calls.h, which lists the allowed calls and defines the action for all others. */
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#define ALLOW(number) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),

__attribute__((constructor)) static void confine(void)
{
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
#include "calls.h"
        BPF_STMT(BPF_RET | BPF_K, OTHERWISE),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter))
        abort();
}

int bind(int fd, const struct sockaddr *address, socklen_t length)
{
    const char *snap = getenv("SNAP_INSTANCE_NAME"), *name = ((const struct sockaddr_un *)address)->sun_path;
    char prefix[64];
    if (snap && address->sa_family == AF_UNIX && !name[0] && strncmp(name + 1, prefix, snprintf(prefix, sizeof prefix, "snap.%s.", snap)))
        return errno = EACCES, -1;
    return syscall(SYS_bind, fd, address, length);
}
