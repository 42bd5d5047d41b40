// Puts the wall clock of a process four hours ahead, which is past the grace period of tombstones.
// reclaiming.py preloads this.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*real)(clockid_t, struct timespec *);

// The allocator reads the clock before this runs.
__attribute__((constructor)) static void find_clock(void) {
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real ? real(clock, time) : syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += 4 * 3600;
    return result;
}
