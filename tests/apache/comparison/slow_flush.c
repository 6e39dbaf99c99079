// Preloaded into a server. While the file $SLOW_FLUSH_FILE exists, each flush takes FLUSH_MS longer.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { FLUSH_MS = 2500, STEP_MS = 20 };

static void delay(void) {
    const char *file = getenv("SLOW_FLUSH_FILE");
    for (int ms = 0; file && ms < FLUSH_MS && access(file, F_OK) == 0; ms += STEP_MS) {
        usleep(STEP_MS * 1000);
    }
}

int fsync(int fd) {
    delay();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    delay();
    return syscall(SYS_fdatasync, fd);
}

// The flush of ringkeeper's engine `thread`.
ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    if (fcntl(fd, F_GETFL) & O_DSYNC) {
        delay();
    }
    return syscall(SYS_pwrite64, fd, data, size, offset);
}
