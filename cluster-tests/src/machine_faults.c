// Delays the syncs of a daemon and shifts its calendar, through LD_PRELOAD.
//
// Not every kernel can delay a block device, and time namespaces cannot shift the calendar.
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The content of the file that MACHINE_FAULTS names. machine_faults.rs writes the file at any time.
struct faults {
    int64_t sync_delay_ms;
    int64_t clock_shift_s;
};

// The allocator reads the clock before any constructor has run.
static const struct faults no_faults;
static const volatile struct faults *faults = &no_faults;

__attribute__((constructor)) static void map_faults(void) {
    const char *path = getenv("MACHINE_FAULTS");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, sizeof(struct faults), PROT_READ, MAP_SHARED, file, 0);
    // A test would otherwise pass without its fault.
    if (mapped == MAP_FAILED) abort();
    faults = mapped;
    close(file);
}

static int sync_late(long call, int file) {
    int64_t delay_ms = faults->sync_delay_ms;
    struct timespec left = {delay_ms / 1000, delay_ms % 1000 * 1000000};
    while (delay_ms > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {}
    return syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += faults->clock_shift_s;
    return result;
}
