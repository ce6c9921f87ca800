/* Moves the clocks and renames the host of a test program on Linux. Link it with
   -Wl,--wrap=clock_gettime,--wrap=gettimeofday,--wrap=gethostname,--wrap=getaddrinfo.

   $TEST_CLOCKS names a file with four 64-bit integers: the seconds to add to the wall clock, to
   the uptime, and to the time awake, and whether DNS fails. The test may change them while the
   program runs.
   $TEST_HOST_NAME replaces the host name. */

#include <fcntl.h>
#include <netdb.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

int __real_clock_gettime(clockid_t clock, struct timespec *now);
int __real_gettimeofday(struct timeval *now, void *zone);
int __real_gethostname(char *name, size_t size);
int __real_getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                       struct addrinfo **found);

static const volatile int64_t *shifts;

__attribute__((constructor)) static void map_shifts(void) {
    int file = open(getenv("TEST_CLOCKS"), O_RDONLY);
    shifts = mmap(NULL, 4 * sizeof *shifts, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int __wrap_clock_gettime(clockid_t clock, struct timespec *now) {
    int result = __real_clock_gettime(clock, now);
    now->tv_sec += clock == CLOCK_REALTIME ? shifts[0] : clock == CLOCK_BOOTTIME ? shifts[1] : 0;
    if (clock == CLOCK_MONOTONIC_RAW) now->tv_sec += shifts[2];
    return result;
}

int __wrap_gettimeofday(struct timeval *now, void *zone) {
    int result = __real_gettimeofday(now, zone);
    now->tv_sec += shifts[0];
    return result;
}

int __wrap_getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                       struct addrinfo **found) {
    return shifts[3] ? EAI_AGAIN : __real_getaddrinfo(name, service, hints, found);
}

int __wrap_gethostname(char *name, size_t size) {
    const char *given = getenv("TEST_HOST_NAME");
    return given ? snprintf(name, size, "%s", given) < 0 : __real_gethostname(name, size);
}
