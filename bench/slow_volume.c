/* A FUSE file system with one file, "disk", which is held in memory and is as slow as a cloud volume.
 *
 * Usage: slow_volume MOUNTPOINT BYTES BYTES_PER_SECOND OPERATIONS_PER_SECOND LATENCY_MICROSECONDS
 */
#define FUSE_USE_VERSION 312

#include <errno.h>
#include <fuse.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

#define NS_PER_SECOND 1000000000LL

static struct {
    char *bytes;
    int64_t size, bandwidth, operations, latency_ns;
    int64_t busy_until_ns;
    pthread_mutex_t lock;
} disk = {.lock = PTHREAD_MUTEX_INITIALIZER};

static int64_t larger(int64_t one, int64_t other) { return one > other ? one : other; }

/* Sleep until a transfer would end. Transfers share the two rates, but their latencies overlap. */
static void delay(size_t count) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    int64_t now = time.tv_sec * NS_PER_SECOND + time.tv_nsec;
    int64_t busy = larger(count * NS_PER_SECOND / disk.bandwidth, NS_PER_SECOND / disk.operations);

    pthread_mutex_lock(&disk.lock);
    disk.busy_until_ns = larger(disk.busy_until_ns, now) + busy;
    int64_t end = disk.busy_until_ns + disk.latency_ns;
    pthread_mutex_unlock(&disk.lock);

    time = (struct timespec){end / NS_PER_SECOND, end % NS_PER_SECOND};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL);
}

static size_t within_disk(size_t count, off_t offset) {
    size_t left = larger(disk.size - offset, 0);
    return count < left ? count : left;
}

static void *configure(struct fuse_conn_info *connection, struct fuse_config *config) {
    connection->max_background = 64;
    connection->congestion_threshold = 64;
    config->attr_timeout = 1e6;
    return NULL;
}

static int describe(const char *path, struct stat *result, struct fuse_file_info *file) {
    if (strcmp(path, "/") == 0)
        *result = (struct stat){.st_mode = S_IFDIR | 0700, .st_nlink = 2};
    else if (strcmp(path, "/disk") == 0)
        *result = (struct stat){.st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = disk.size};
    else
        return -ENOENT;
    return 0;
}

static int read_disk(const char *path, char *target, size_t count, off_t offset,
                     struct fuse_file_info *file) {
    count = within_disk(count, offset);
    delay(count);
    memcpy(target, disk.bytes + offset, count);
    return count;
}

static int write_disk(const char *path, const char *source, size_t count, off_t offset,
                      struct fuse_file_info *file) {
    count = within_disk(count, offset);
    delay(count);
    memcpy(disk.bytes + offset, source, count);
    return count;
}

int main(int count, char **arguments) {
    if (count != 6)
        return 2;
    disk.size = atoll(arguments[2]);
    disk.bandwidth = atoll(arguments[3]);
    disk.operations = atoll(arguments[4]);
    disk.latency_ns = atoll(arguments[5]) * 1000;
    int flags = MAP_PRIVATE | MAP_ANONYMOUS;
    disk.bytes = mmap(NULL, disk.size, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (disk.bytes == MAP_FAILED)
        return 1;
    madvise(disk.bytes, disk.size, MADV_HUGEPAGE); /* page faults would add to the latency */
    struct fuse_operations operations = {
        .init = configure, .getattr = describe, .read = read_disk, .write = write_disk};
    char *options[] = {arguments[0], "-f", "-o", "max_threads=64,max_idle_threads=64", arguments[1]};
    return fuse_main(5, options, &operations, NULL);
}
