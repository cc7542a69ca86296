/* Preloaded into a node: every sync takes two seconds longer while the file $SLOW_SYNC_FLAG exists. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor) {
    const char *flag = getenv("SLOW_SYNC_FLAG");
    if (flag != NULL && access(flag, F_OK) == 0) {
        sleep(2);
    }
    return (int)syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
