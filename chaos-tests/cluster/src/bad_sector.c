/* Preloaded into a node: the middle of the file $BAD_SECTOR_FILE cannot be read. */
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread(int descriptor, void *buffer, size_t count, off_t offset) {
    const char *path = getenv("BAD_SECTOR_FILE");
    struct stat bad, file;
    if (path != NULL && stat(path, &bad) == 0 && fstat(descriptor, &file) == 0 && file.st_ino == bad.st_ino &&
        offset <= bad.st_size / 2 && bad.st_size / 2 < offset + (off_t)count) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, descriptor, buffer, count, offset);
}
