/* A preloaded library that lets clock.py skip time for a tree of processes. Linux with glibc only.
 *
 * libfaketime would do, but it hangs Python's locks.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_SECOND 1000000000LL
#define POLL_MS 20
#define YEAR_2020 1577836800

/* Declares `original`, the C library's version of a function. */
#define ORIGINAL(name) \
    static __typeof__(name) *original; \
    if (!original) original = dlsym(RTLD_NEXT, #name)

/* The file that clock.py writes. Entry 0 is all zeros. */
struct timeline {
    int64_t last_for_servers, last_for_consoles;
    struct { int64_t real_ns, ahead_seconds; } skips[];
};

static const volatile struct timeline *timeline;
static const volatile int64_t *last_skip;
static bool is_java;

__attribute__((constructor)) static void map_timeline(int count, char **arguments) {
    const char *path = getenv("SIMULATED_CLOCK");
    int file = path ? open(path, O_RDONLY) : -1;
    if (file < 0) abort();
    timeline = mmap(NULL, lseek(file, 0, SEEK_END), PROT_READ, MAP_SHARED, file, 0);
    close(file);
    last_skip = &timeline->last_for_servers;
    for (int index = 0; index < count; index++) {
        bool is_console = strcmp(arguments[index], "kavka.management") == 0;
        if (is_console) last_skip = &timeline->last_for_consoles;
    }
    is_java = strcmp(program_invocation_short_name, "java") == 0;
}

static int64_t seconds_ahead(clockid_t clock) {
    if (!timeline) return 0;
    int64_t ahead = timeline->skips[*last_skip].ahead_seconds;
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
    case CLOCK_BOOTTIME:
        return ahead;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
        return is_java ? 0 : ahead; /* or each skip would expire ZooKeeper's sessions */
    default:
        return 0;
    }
}

/* Reading the time */

int clock_gettime(clockid_t clock, struct timespec *now) {
    ORIGINAL(clock_gettime);
    int result = original(clock, now);
    if (result == 0) now->tv_sec += seconds_ahead(clock);
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    ORIGINAL(gettimeofday);
    int result = original(now, zone);
    now->tv_sec += seconds_ahead(CLOCK_REALTIME);
    return result;
}

time_t time(time_t *copy) {
    ORIGINAL(time);
    time_t now = original(NULL) + seconds_ahead(CLOCK_REALTIME);
    if (copy) *copy = now;
    return now;
}

/* Waiting. The kernel needs deadlines in real time. */

static struct timespec real_deadline(clockid_t clock, const struct timespec *simulated) {
    int64_t seconds = simulated->tv_sec - seconds_ahead(clock);
    return (struct timespec){seconds < 0 ? 0 : seconds, simulated->tv_nsec};
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *end, struct timespec *left) {
    ORIGINAL(clock_nanosleep);
    struct timespec deadline = real_deadline(clock, end);
    return original(clock, flags, flags & TIMER_ABSTIME ? &deadline : end, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *end) {
    ORIGINAL(sem_clockwait);
    struct timespec deadline = real_deadline(clock, end);
    return original(semaphore, clock, &deadline);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *end) {
    return sem_clockwait(semaphore, CLOCK_REALTIME, end);
}

int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *lock, const struct timespec *end) {
    /* A condition variable does not reveal its clock, but no machine is up for 50 years. */
    clockid_t clock = end->tv_sec > YEAR_2020 ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    struct timespec deadline = real_deadline(clock, end);
    return pthread_cond_clockwait(cond, lock, clock, &deadline);
}

/* A skip interrupts an event loop's wait, so that its timers fire. */
int epoll_pwait(int epoll, struct epoll_event *events, int size, int ms, const sigset_t *mask) {
    ORIGINAL(epoll_pwait);
    static __thread int64_t seen;
    for (; ms > POLL_MS && !is_java; ms -= POLL_MS) {
        if (seen != *last_skip) {
            seen = *last_skip;
            errno = EINTR;
            return -1;
        }
        int ready = original(epoll, events, size, POLL_MS, mask);
        if (ready != 0) return ready;
    }
    return original(epoll, events, size, ms, mask);
}

int epoll_wait(int epoll, struct epoll_event *events, int size, int ms) {
    return epoll_pwait(epoll, events, size, ms, NULL);
}

/* File times. The kernel stamps files in real time. */

static int with_simulated_mtime(int result, struct stat64 *status) {
    if (result != 0 || !timeline) return result;
    struct timespec *mtime = &status->st_mtim;
    time_t real_now = time(NULL) - seconds_ahead(CLOCK_REALTIME);
    bool was_set_by_program = mtime->tv_sec > real_now + 1;
    if (was_set_by_program) return result;
    int64_t written_ns = mtime->tv_sec * NS_PER_SECOND + mtime->tv_nsec;
    int64_t skip = *last_skip;
    while (skip > 0 && timeline->skips[skip].real_ns > written_ns) skip--;
    mtime->tv_sec += timeline->skips[skip].ahead_seconds;
    return result;
}

int stat64(const char *path, struct stat64 *status) {
    ORIGINAL(stat64);
    return with_simulated_mtime(original(path, status), status);
}

int lstat64(const char *path, struct stat64 *status) {
    ORIGINAL(lstat64);
    return with_simulated_mtime(original(path, status), status);
}

int fstat64(int file, struct stat64 *status) {
    ORIGINAL(fstat64);
    return with_simulated_mtime(original(file, status), status);
}
