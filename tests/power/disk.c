// disk MOUNTPOINT BYTES: disks in memory with a volatile write cache, as the files 0, 1, ... of a FUSE mount.
// A loop device turns a flush into an fsync of its file.
//
// Each line of the standard input is a command, and gets one line as its answer. SET has a bit for each disk.
//
//   cut SET FLUSHES MS         The disks hang just before the FLUSHES-th of their flushes is done, or after MS.
//                              Answers how many flushes have begun.
//   drain SET                  They answer again, so that they can be unmounted, but keep nothing any more.
//   boot DISK SEED GRAIN KEEP  It has what was flushed before the cut, and KEEP percent of the rest in pieces of GRAIN
//                              bytes. Answers how many bytes of the rest were kept, and how many were lost.
//   flushes DISK               Answers how many flushes it has had.
//   slow DISK MICROSECONDS     Sets the time of a flush.
//   fail DISK COUNT            So many of the next writes that contain a page of pages.py fail.

#define _GNU_SOURCE
#define FUSE_USE_VERSION 31

#include <err.h>
#include <errno.h>
#include <fuse.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define UNUSED __attribute__((unused))

enum {
    DISKS = 8,
    // The superblocks of ext4 and Btrfs are below this offset, and do not survive being torn.
    SUPERBLOCKS_END = 128 << 10,
};

static const char PAGE_MARK[] = "NUMBERED";

struct write {
    off_t offset;
    size_t length;
    char *before;
    char *after;
};

struct disk {
    enum { ON, HANGING, DRAINING } state;
    // The content with all writes.
    char *image;
    // The writes since the last flush. The first `cached_at_cut` came before the cut.
    struct write *cache;
    size_t cached;
    size_t cached_at_cut;
    long flushes;
    long flush_micros;
    long failures_left;
};

static size_t disk_size;

// The lock protects all that follows it.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static struct disk disks[DISKS];
// The set of disks that the next cut strikes.
static long armed;
static long flushes_until_cut;

// The power

static bool contains(long set, const struct disk *disk) {
    return set >> (disk - disks) & 1;
}

static void cut_now(void) {
    for (struct disk *disk = disks; disk < disks + DISKS; disk++) {
        if (contains(armed, disk) && disk->state == ON) {
            disk->state = HANGING;
            disk->cached_at_cut = disk->cached;
        }
    }
    armed = 0;
    pthread_cond_broadcast(&changed);
}

static void cut(long set, long flushes, long limit_ms) {
    struct timespec deadline;
    clock_gettime(CLOCK_REALTIME, &deadline);
    deadline.tv_nsec += limit_ms * 1000000;
    deadline.tv_sec += deadline.tv_nsec / 1000000000;
    deadline.tv_nsec %= 1000000000;

    armed = set;
    flushes_until_cut = flushes;
    while (armed && flushes_until_cut > 0) {
        if (pthread_cond_timedwait(&changed, &lock, &deadline) != 0) break;
    }
    cut_now();
    printf("%ld", flushes - flushes_until_cut);
}

static void drain(long set) {
    for (struct disk *disk = disks; disk < disks + DISKS; disk++) {
        if (contains(set, disk) && disk->state == HANGING) disk->state = DRAINING;
    }
    pthread_cond_broadcast(&changed);
}

static void empty_cache(struct disk *disk) {
    for (size_t index = 0; index < disk->cached; index++) {
        free(disk->cache[index].before);
        free(disk->cache[index].after);
    }
    disk->cached = 0;
}

static void boot(struct disk *disk, unsigned seed, size_t grain, int keep_percent) {
    for (size_t index = disk->cached; index > 0; index--) {
        const struct write *write = &disk->cache[index - 1];
        memcpy(disk->image + write->offset, write->before, write->length);
    }
    size_t kept = 0;
    size_t lost = 0;
    for (size_t index = 0; index < disk->cached_at_cut; index++) {
        const struct write *write = &disk->cache[index];
        size_t step = write->offset < SUPERBLOCKS_END ? write->length : grain;
        for (size_t done = 0; done < write->length; done += step) {
            size_t length = write->length - done < step ? write->length - done : step;
            if (rand_r(&seed) % 100 < keep_percent) {
                memcpy(disk->image + write->offset + done, write->after + done, length);
                kept += length;
            } else {
                lost += length;
            }
        }
    }
    empty_cache(disk);
    disk->state = ON;
    disk->cached_at_cut = 0;
    disk->failures_left = 0;
    printf("%zu %zu", kept, lost);
}

// The commands

static struct disk *disk_at(long index) {
    if (index < 0 || index >= DISKS) errx(1, "there is no disk %ld", index);
    return &disks[index];
}

static void execute(const char *line) {
    long arguments[4] = {0};
    char name[16] = "";
    sscanf(line, "%15s %ld %ld %ld %ld", name, &arguments[0], &arguments[1], &arguments[2], &arguments[3]);
    if (strcmp(name, "cut") == 0) {
        cut(arguments[0], arguments[1], arguments[2]);
    } else if (strcmp(name, "drain") == 0) {
        drain(arguments[0]);
    } else if (strcmp(name, "boot") == 0) {
        boot(disk_at(arguments[0]), arguments[1], arguments[2], arguments[3]);
    } else if (strcmp(name, "flushes") == 0) {
        printf("%ld", disk_at(arguments[0])->flushes);
    } else if (strcmp(name, "slow") == 0) {
        disk_at(arguments[0])->flush_micros = arguments[1];
    } else if (strcmp(name, "fail") == 0) {
        disk_at(arguments[0])->failures_left = arguments[1];
    } else {
        errx(1, "unknown command: %s", line);
    }
}

// The program ends with its input, so it never outlives the test.
static void *read_commands(void *argument UNUSED) {
    char line[200];
    puts("ready");
    while (fgets(line, sizeof line, stdin)) {
        pthread_mutex_lock(&lock);
        execute(line);
        pthread_mutex_unlock(&lock);
        puts("");
    }
    _exit(0);
}

// The file system

static void *allocated(void *memory) {
    if (!memory) err(1, "cannot allocate the cache");
    return memory;
}

static struct disk *disk_named(const char *path) {
    return disk_at(atol(path + 1));
}

// The caller holds the lock.
static void wait_while_hanging(const struct disk *disk) {
    while (disk->state == HANGING) pthread_cond_wait(&changed, &lock);
}

static void *on_init(struct fuse_conn_info *connection UNUSED, struct fuse_config *config UNUSED) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, read_commands, NULL) != 0) errx(1, "cannot start a thread");
    return NULL;
}

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file UNUSED) {
    mode_t mode = strcmp(path, "/") == 0 ? S_IFDIR | 0700 : S_IFREG | 0600;
    *status = (struct stat){.st_mode = mode, .st_nlink = 1, .st_size = disk_size};
    return 0;
}

static int on_open(const char *path UNUSED, struct fuse_file_info *file) {
    // The kernel's cache would survive a cut.
    file->direct_io = 1;
    return 0;
}

static int on_read(const char *path, char *data, size_t length, off_t offset, struct fuse_file_info *file UNUSED) {
    if (offset + length > disk_size) return -EIO;
    struct disk *disk = disk_named(path);
    pthread_mutex_lock(&lock);
    wait_while_hanging(disk);
    memcpy(data, disk->image + offset, length);
    pthread_mutex_unlock(&lock);
    return length;
}

// Without `data`, it writes zeros.
static void add_write(struct disk *disk, const char *data, size_t length, off_t offset) {
    struct write write = {offset, length, allocated(malloc(length)), allocated(calloc(1, length))};
    if (data) memcpy(write.after, data, length);
    memcpy(write.before, disk->image + offset, length);
    memcpy(disk->image + offset, write.after, length);
    disk->cache = allocated(realloc(disk->cache, (disk->cached + 1) * sizeof write));
    disk->cache[disk->cached++] = write;
}

static int on_write(const char *path, const char *data, size_t length, off_t offset,
                    struct fuse_file_info *file UNUSED) {
    if (offset + length > disk_size) return -EIO;
    struct disk *disk = disk_named(path);
    pthread_mutex_lock(&lock);
    wait_while_hanging(disk);
    bool fails = disk->failures_left > 0 && data && memmem(data, length, PAGE_MARK, strlen(PAGE_MARK));
    if (fails) {
        disk->failures_left--;
    } else {
        add_write(disk, data, length, offset);
    }
    pthread_mutex_unlock(&lock);
    return fails ? -EIO : (int)length;
}

// A loop device calls it to write zeros.
static int on_fallocate(const char *path, int mode UNUSED, off_t offset, off_t length, struct fuse_file_info *file) {
    return on_write(path, NULL, length, offset, file) < 0 ? -EIO : 0;
}

static int on_fsync(const char *path, int only_data UNUSED, struct fuse_file_info *file UNUSED) {
    struct disk *disk = disk_named(path);
    pthread_mutex_lock(&lock);
    long micros = disk->state == ON ? disk->flush_micros : 0;
    pthread_mutex_unlock(&lock);
    usleep(micros);

    pthread_mutex_lock(&lock);
    disk->flushes++;
    if (contains(armed, disk) && --flushes_until_cut <= 0) cut_now();
    wait_while_hanging(disk);
    if (disk->state == ON) empty_cache(disk);
    pthread_mutex_unlock(&lock);
    return 0;
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "usage: disk MOUNTPOINT BYTES");
    setlinebuf(stdout);
    disk_size = atol(arguments[2]);
    for (struct disk *disk = disks; disk < disks + DISKS; disk++) {
        disk->image = mmap(NULL, disk_size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
        if (disk->image == MAP_FAILED) err(1, "cannot allocate a disk");
    }
    const struct fuse_operations operations = {
        .init = on_init,
        .getattr = on_getattr,
        .open = on_open,
        .read = on_read,
        .write = on_write,
        .fallocate = on_fallocate,
        .fsync = on_fsync,
    };
    char *options[] = {arguments[0], "-f", "-omax_idle_threads=32", arguments[1], NULL};
    return fuse_main(4, options, &operations, NULL);
}
