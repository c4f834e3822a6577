// Preloaded by `make bench-slowed`: runs the clocks of a process at a fifth of their speed, and leaves its CPU clocks alone.
// A fleet then does the work of one second in five, as if the machine had five times the cores.
//
// All processes agree on the time, because it is scaled from the machine's boot. Under libfaketime 0.9.10, fleets elect no leader.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

enum { SLOWDOWN = 5, SECOND = 1000000000 };

static __typeof__(clock_gettime) *real_clock_gettime;
static __typeof__(epoll_wait) *real_epoll_wait;
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void find_real_functions(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_epoll_wait = dlsym(RTLD_NEXT, "epoll_wait");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
}

static long long nanoseconds(const struct timespec *time) { return time->tv_sec * (long long)SECOND + time->tv_nsec; }

static struct timespec timespec_of(long long ns) { return (struct timespec){ns / SECOND, ns % SECOND}; }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock_gettime(clock, time);
    if (result == 0 && (clock == CLOCK_MONOTONIC || clock == CLOCK_REALTIME)) {
        struct timespec uptime = *time;
        if (clock == CLOCK_REALTIME) real_clock_gettime(CLOCK_MONOTONIC, &uptime);
        *time = timespec_of(nanoseconds(time) - nanoseconds(&uptime) + nanoseconds(&uptime) / SLOWDOWN);
    }
    return result;
}

int epoll_wait(int poller, struct epoll_event *events, int count, int ms) {
    const int hour = 3600 * 1000;
    return real_epoll_wait(poller, events, count, ms > 0 && ms < hour ? ms * SLOWDOWN : ms);
}

long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(list, long);
    va_end(list);
    struct timespec timeout;
    long command = arguments[1] & FUTEX_CMD_MASK;
    if (number == SYS_futex && (command == FUTEX_WAIT || command == FUTEX_WAIT_BITSET) && arguments[3]) {
        timeout = timespec_of(nanoseconds((struct timespec *)arguments[3]) * SLOWDOWN);
        arguments[3] = (long)&timeout;
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
