// A library for LD_PRELOAD that shifts the wall clock, and no other clock. It needs Linux with glibc.
//
// CLOCK_SHIFT names a file that holds the shift in seconds, and may be changed while the process runs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

static int (*read_clock)(clockid_t, struct timespec *);
static _Atomic int64_t *shift;

__attribute__((constructor)) static void start(void) {
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
    shift = mmap(NULL, sizeof *shift, PROT_READ, MAP_SHARED, open(getenv("CLOCK_SHIFT"), O_RDONLY | O_CLOEXEC), 0);
    if (shift == MAP_FAILED) abort();
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = read_clock(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += *shift;
    return result;
}
