// With LD_PRELOAD, makes each sync of a process take 150 ms longer.
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    usleep(150000);
    return syscall(SYS_fdatasync, file);
}
