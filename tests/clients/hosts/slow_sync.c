// A slow disk, for LD_PRELOAD. Each sync lasts one millisecond for each byte of the file that SLOW_SYNC_FILE names. A size changes
// atomically, unlike a content. It is polled, so a sync that hangs returns as soon as the file is truncated.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { POLL_INTERVAL_US = 10000 };

static int delayed_sync(long call, int fd) {
  const char *path = getenv("SLOW_SYNC_FILE");
  struct stat delay;
  struct timespec start, now;
  clock_gettime(CLOCK_MONOTONIC, &start);
  while (path && stat(path, &delay) == 0) {
    clock_gettime(CLOCK_MONOTONIC, &now);
    if ((now.tv_sec - start.tv_sec) * 1e3 + (now.tv_nsec - start.tv_nsec) / 1e6 >= delay.st_size) break;
    usleep(POLL_INTERVAL_US);
  }
  return syscall(call, fd);
}

int fsync(int fd) { return delayed_sync(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed_sync(SYS_fdatasync, fd); }
