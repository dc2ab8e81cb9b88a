// For LD_PRELOAD: a thread loses the processor for 20 ms before each fdatasync, as it may on a busy host.
// Other programs then commit the journal of the file system between a write and its sync, so a cut tears more files.

#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    usleep(20000);
    return syscall(SYS_fdatasync, file);
}
