// A stand-in for the system's resolver, for LD_PRELOAD. It resolves the names in .moim.test from the files in the folder that
// NAME_SERVER_FOLDER names, and passes all others on.
//
//   NAME    holds the addresses of that name, separated by spaces
//   hang    look-ups wait while it exists
//   delay   look-ups take one millisecond for each of its bytes
//   fail    look-ups fail while it exists
//   calls   gets a line at the beginning and at the end of each look-up
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { POLL_INTERVAL_US = 10000, ADDRESSES_BYTES_MAX = 256 };

// Tells the programs of one process apart, because an upgrade in place keeps the pid.
static struct timespec loaded;

__attribute__((constructor)) static void note_load_time(void) { clock_gettime(CLOCK_MONOTONIC, &loaded); }

static int open_file(const char *name, int flags) {
  char path[PATH_MAX];
  snprintf(path, sizeof path, "%s/%s", getenv("NAME_SERVER_FOLDER"), name);
  return open(path, flags | O_CLOEXEC);
}

// Returns -1 if the file does not exist.
static long file_size(const char *name) {
  struct stat found;
  int fd = open_file(name, O_RDONLY);
  if (fd < 0) return -1;
  fstat(fd, &found);
  close(fd);
  return found.st_size;
}

static void record(const char *name, const char *what) {
  int fd = open_file("calls", O_WRONLY | O_APPEND);
  dprintf(fd, "%d %ld.%ld %s %s\n", getpid(), (long)loaded.tv_sec, loaded.tv_nsec, name, what);
  close(fd);
}

static int read_addresses(const char *name, char addresses[static ADDRESSES_BYTES_MAX]) {
  int fd = open_file(name, O_RDONLY);
  if (fd < 0) return EAI_NONAME;
  ssize_t length = read(fd, addresses, ADDRESSES_BYTES_MAX - 1);
  close(fd);
  return length > 0 ? 0 : EAI_NONAME;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
  __typeof__(getaddrinfo) *original = dlsym(RTLD_NEXT, "getaddrinfo");
  if (!name || !strstr(name, ".moim.test")) return original(name, service, hints, found);

  record(name, "began");
  for (long waited_us = 0; file_size("hang") >= 0 || waited_us < file_size("delay") * 1000; waited_us += POLL_INTERVAL_US) {
    usleep(POLL_INTERVAL_US);
  }
  char addresses[ADDRESSES_BYTES_MAX] = "";
  int error = file_size("fail") >= 0 ? EAI_AGAIN : read_addresses(name, addresses);
  record(name, error ? "failed" : "resolved");
  // The lists are chained, which glibc can free as one.
  for (char *rest = addresses; !error && rest;) {
    error = original(strsep(&rest, " "), service, hints, found);
    while (!error && *found) found = &(*found)->ai_next;
  }
  return error;
}
