/* Preloaded into a node: every sync takes MICROSECONDS longer while the file $SLOW_SYNC_FLAG exists. If the file is
 * not empty, syncs wait until it is removed. */
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor) {
    const char *flag = getenv("SLOW_SYNC_FLAG");
    struct stat file;
    while (flag != NULL && stat(flag, &file) == 0) {
        usleep(MICROSECONDS);
        if (file.st_size == 0) {
            break;
        }
    }
    return (int)syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
