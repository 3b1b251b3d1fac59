/* For LD_PRELOAD: the rules of Linux's NFS client, on any file system.
 *
 * An exclusive flock on a regular file needs a descriptor for writing. A deleted file that any process has open stays under a hidden
 * name, which cannot be deleted. NFS removes that name at the last close; here the next listing or removal of its folder does. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

int flock(int fd, int how)
{
    struct stat file;
    if ((how & LOCK_EX) && !fstat(fd, &file) && S_ISREG(file.st_mode) && (fcntl(fd, F_GETFL) & O_ACCMODE) == O_RDONLY)
        return errno = EBADF, -1;
    return syscall(SYS_flock, fd, how);
}

static int is_hidden(const char *path)
{
    return !strncmp(basename(path), ".nfs", 4);
}

/* The kernel grants a write lease only on a file that nobody else has open. SIGURG makes a break of that lease harmless. */
static int delete_if_closed(int folder, const char *path)
{
    int fd = openat(folder, path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -1;
    fcntl(fd, F_SETSIG, SIGURG);
    int is_open = fcntl(fd, F_SETLEASE, F_WRLCK) && errno == EAGAIN;
    close(fd);
    return is_open ? (errno = EBUSY, -1) : syscall(SYS_unlinkat, folder, path, 0);
}

static void sweep(int parent, const char *path)
{
    int fd = openat(parent, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return;
    DIR *folder = REAL(fdopendir)(fd);
    for (struct dirent *entry; (entry = readdir(folder));)
        if (is_hidden(entry->d_name))
            delete_if_closed(fd, entry->d_name);
    closedir(folder);
}

int unlinkat(int folder, const char *path, int flags)
{
    struct stat file;
    char hidden[PATH_MAX];
    if (flags)
        sweep(folder, path);
    if (flags || fstatat(folder, path, &file, AT_SYMLINK_NOFOLLOW) || !S_ISREG(file.st_mode) || file.st_nlink > 1)
        return syscall(SYS_unlinkat, folder, path, flags);
    if (is_hidden(path))
        return delete_if_closed(folder, path);
    snprintf(hidden, sizeof hidden, "%.*s.nfs%024llx", (int)(basename(path) - path), path, (unsigned long long)file.st_ino);
    if (renameat(folder, path, folder, hidden))
        return -1;
    delete_if_closed(folder, hidden);
    return 0;
}

int unlink(const char *path)
{
    return unlinkat(AT_FDCWD, path, 0);
}

int rmdir(const char *path)
{
    return unlinkat(AT_FDCWD, path, AT_REMOVEDIR);
}

DIR *opendir(const char *path)
{
    sweep(AT_FDCWD, path);
    return REAL(opendir)(path);
}

DIR *fdopendir(int fd)
{
    sweep(fd, ".");
    return REAL(fdopendir)(fd);
}
