// A library for LD_PRELOAD that makes a disk behave like network block storage: each read has a fixed latency, any number
// of reads run at once, and the page cache holds 16 MiB. It needs Linux with glibc.
//
// SLOW_DISK names a file that holds `struct control`, and may be changed while the process runs. Only pread(2) is
// delayed, so the sequential reads of compactions keep their speed.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { PAGE_BITS = 12, CACHED_PAGES = 4096, SET_BITS = 12, WAYS = 8 };

static struct control { _Atomic int64_t read_us, slow_reads; } *disk;

// A page is cached until CACHED_PAGES others have been loaded after its last use.
static struct slot { _Atomic uint64_t page, until; } slots[1 << SET_BITS][WAYS];
static _Atomic uint64_t pages_loaded;

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("SLOW_DISK"), O_RDWR | O_CLOEXEC);
    disk = mmap(NULL, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED) abort();
}

// Returns the slot of `page`, or else the least recently used one of the slots that the page may have.
static struct slot *find_slot(uint64_t page) {
    struct slot *set = slots[page * 0x9e3779b97f4a7c15 >> (64 - SET_BITS)], *oldest = set;
    for (struct slot *slot = set; slot < set + WAYS; slot++) {
        if (slot->page == page) return slot;
        if (slot->until < oldest->until) oldest = slot;
    }
    return oldest;
}

static int missing_pages(int file, off_t offset, size_t bytes, bool loads) {
    int missing = 0;
    for (uint64_t number = offset >> PAGE_BITS; number << PAGE_BITS < offset + bytes; number++) {
        uint64_t page = (uint64_t)file << 40 | number;
        struct slot *slot = find_slot(page);
        missing += slot->page != page || slot->until < pages_loaded;
        if (loads) {
            slot->page = page;
            slot->until = pages_loaded + CACHED_PAGES;
        }
    }
    return missing;
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    if (disk->read_us) {
        if (missing_pages(file, offset, bytes, false)) {
            disk->slow_reads++;
            usleep(disk->read_us);
        }
        pages_loaded += missing_pages(file, offset, bytes, true);
    }
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}

ssize_t pread(int file, void *buffer, size_t bytes, off_t offset) { return pread64(file, buffer, bytes, offset); }
