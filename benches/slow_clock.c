// Slows the clocks of a process as much as callgrind slows its code. Otherwise, timeouts and
// background jobs would outweigh the requests. counts.py preloads this.
//
// The file that SLOW_CLOCK names holds the monotonic time in nanoseconds at which that begins.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

enum { FACTOR = 100, SECOND = 1000000000 };

static const volatile int64_t *start;
static long (*real_syscall)(long, ...);
static int64_t boot;

static int64_t nanos(struct timespec time) { return time.tv_sec * SECOND + time.tv_nsec; }
static struct timespec split(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

static int64_t real(clockid_t clock) {
    struct timespec time;
    real_syscall(SYS_clock_gettime, clock, &time);
    return nanos(time);
}

__attribute__((constructor)) static void open_clock(void) {
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    start = mmap(NULL, sizeof *start, PROT_READ, MAP_SHARED, open(getenv("SLOW_CLOCK"), O_RDONLY), 0);
    boot = real(CLOCK_REALTIME) - real(CLOCK_MONOTONIC);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_REALTIME)
        return real_syscall(SYS_clock_gettime, clock, time);
    int64_t now = real(CLOCK_MONOTONIC);
    if (now > *start) now = *start + (now - *start) / FACTOR;
    *time = split(clock == CLOCK_REALTIME ? boot + now : now);
    return 0;
}

int epoll_wait(int poll, struct epoll_event *events, int count, int millis) {
    if (millis > 0 && millis < INT32_MAX / FACTOR && *start < INT64_MAX) millis *= FACTOR;
    return epoll_pwait(poll, events, count, millis, NULL);
}

// Rust's condition variables wait for a futex until an absolute time.
long syscall(long number, long a, long b, long c, const struct timespec *until, long e, long f) {
    struct timespec later;
    if (number == SYS_futex && (b & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && until &&
        nanos(*until) > *start) {
        later = split(*start + (nanos(*until) - *start) * FACTOR);
        until = &later;
    }
    return real_syscall(number, a, b, c, until, e, f);
}
