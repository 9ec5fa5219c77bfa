// Makes the directory SLOW_STORE behave like an object store, for any program that loads this with LD_PRELOAD: opening a
// file waits 50 ms, and each open file passes 80 MB/s. Used by `cargo xtask bench tiering`.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { FILES_MAX = 1 << 20, LATENCY_NS = 50000000, BYTES_PER_US = 80, SLEEP_MIN_NS = 2000000 };

// For each slow file: the time until which its stream is busy. 0 for other files.
static long long busy_until[FILES_MAX];

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

static long long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000LL + time.tv_nsec;
}

static void sleep_until(long long end) {
    struct timespec time = {end / 1000000000, end % 1000000000};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL)) {}
}

// Small transfers share one sleep, so that a small buffer costs no extra CPU time.
static ssize_t pace(int file, ssize_t bytes) {
    if (0 < bytes && file < FILES_MAX && busy_until[file]) {
        long long time = now(), start = busy_until[file] < time - SLEEP_MIN_NS ? time : busy_until[file];
        busy_until[file] = start + bytes * 1000 / BYTES_PER_US;
        if (time + SLEEP_MIN_NS < busy_until[file]) sleep_until(busy_until[file]);
    }
    return bytes;
}

int open64(const char *path, int flags, ...) {
    REAL(open64);
    va_list arguments;
    va_start(arguments, flags);
    int mode = va_arg(arguments, int);
    va_end(arguments);
    const char *root = getenv("SLOW_STORE");
    // Directories, which are opened to be synced, have no dot in their name.
    int is_slow = root && !strncmp(path, root, strlen(root)) && strchr(strrchr(path, '/'), '.');
    if (is_slow) sleep_until(now() + LATENCY_NS);
    int file = real(path, flags, mode);
    if (0 <= file && file < FILES_MAX) busy_until[file] = is_slow ? now() : 0;
    return file;
}

int close(int file) {
    REAL(close);
    if (0 <= file && file < FILES_MAX) busy_until[file] = 0;
    return real(file);
}

ssize_t read(int file, void *to, size_t len) { REAL(read); return pace(file, real(file, to, len)); }
ssize_t write(int file, const void *from, size_t len) { REAL(write); return pace(file, real(file, from, len)); }
ssize_t pread64(int file, void *to, size_t len, off64_t at) { REAL(pread64); return pace(file, real(file, to, len, at)); }
ssize_t pwrite64(int file, const void *from, size_t len, off64_t at) { REAL(pwrite64); return pace(file, real(file, from, len, at)); }
