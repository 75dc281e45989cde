// Preloaded into nodes: sets CLOCK_BOOTTIME back by the seconds in the file that STALLED_SECONDS_FILE names, a 64-bit
// integer. libfaketime cannot do that without CLOCK_MONOTONIC, which the kernel compares timeouts with.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*real)(clockid_t, struct timespec *);
static const volatile int64_t *stalled;

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("STALLED_SECONDS_FILE"), O_RDONLY);
    stalled = mmap(NULL, sizeof *stalled, PROT_READ, MAP_SHARED, file, 0);
    if (stalled == MAP_FAILED) abort();
    close(file);
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real) return syscall(SYS_clock_gettime, clock, time);
    if (clock != CLOCK_BOOTTIME) return real(clock, time);
    for (;;) {
        int64_t seconds = *stalled;
        int result = real(clock, time);
        time->tv_sec -= seconds;
        // Otherwise the process was paused between the two readings.
        if (seconds == *stalled) return result;
    }
}
