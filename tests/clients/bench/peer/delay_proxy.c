// delay_proxy PORT TARGET_PORT MICROSECONDS: a TCP proxy on loopback that delays each direction. It needs neither netem nor privileges.
// harness/proxy.mjs and hosts/delay_line.c count whole milliseconds, which is too coarse for a round trip of two.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

struct chunk {
  STAILQ_ENTRY(chunk) next;
  long long due_us;
  ssize_t length;
  char bytes[];
};

struct direction {
  int from, to;
};

static struct sockaddr_in target;
static long long delay_us;

static long long now_us(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static struct sockaddr_in loopback(const char *port) {
  return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(atoi(port)), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

// Copies one direction until its source has ended and the queue is empty.
static void *forward(void *argument) {
  const struct direction *direction = argument;
  setsockopt(direction->to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  struct pollfd source = {.fd = direction->from, .events = POLLIN};
  STAILQ_HEAD(, chunk) queue = STAILQ_HEAD_INITIALIZER(queue);
  while (source.fd >= 0 || !STAILQ_EMPTY(&queue)) {
    struct chunk *oldest = STAILQ_FIRST(&queue);
    long long wait_us = oldest ? oldest->due_us - now_us() : 0;
    struct timespec timeout = {wait_us / 1000000, wait_us % 1000000 * 1000};
    if (oldest && wait_us <= 0) {
      if (send(direction->to, oldest->bytes, oldest->length, MSG_NOSIGNAL) != oldest->length) source.fd = -1;
      STAILQ_REMOVE_HEAD(&queue, next);
      free(oldest);
    } else if (ppoll(&source, 1, oldest ? &timeout : NULL, NULL) > 0) {
      char bytes[1 << 16];
      ssize_t length = read(source.fd, bytes, sizeof bytes);
      if (length <= 0) {
        source.fd = -1;
        continue;
      }
      struct chunk *chunk = malloc(sizeof *chunk + length);
      if (!chunk) err(1, "malloc");
      *chunk = (struct chunk){.due_us = now_us() + delay_us, .length = length};
      memcpy(chunk->bytes, bytes, length);
      STAILQ_INSERT_TAIL(&queue, chunk, next);
    }
  }
  shutdown(direction->to, SHUT_WR);
  return NULL;
}

static void *serve(void *argument) {
  int client = (intptr_t)argument, server = socket(AF_INET, SOCK_STREAM, 0);
  struct direction requests = {client, server}, responses = {server, client};
  pthread_t thread;
  if (connect(server, (struct sockaddr *)&target, sizeof target) == 0 && pthread_create(&thread, NULL, forward, &responses) == 0) {
    forward(&requests);
    pthread_join(thread, NULL);
  }
  close(client);
  close(server);
  return NULL;
}

int main(int argc, char **argv) {
  if (argc != 4) errx(2, "usage: delay_proxy PORT TARGET_PORT MICROSECONDS");
  struct sockaddr_in address = loopback(argv[1]);
  target = loopback(argv[2]);
  delay_us = atoll(argv[3]);
  prctl(PR_SET_TIMERSLACK, 1UL); // The default lets each timeout end 50 microseconds late.

  int listener = socket(AF_INET, SOCK_STREAM, 0);
  setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
  if (bind(listener, (struct sockaddr *)&address, sizeof address) < 0 || listen(listener, SOMAXCONN) < 0) err(1, "port %s", argv[1]);
  for (;;) {
    intptr_t client = accept(listener, NULL, NULL);
    if (client < 0) err(1, "accept");
    pthread_t thread;
    if (pthread_create(&thread, NULL, serve, (void *)client) != 0) errx(1, "cannot start a thread");
    pthread_detach(thread);
  }
}
