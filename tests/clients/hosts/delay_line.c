// delay_line DEVICE MS: creates a TUN device that returns each packet to the kernel after MS milliseconds. It stands in for netem,
// which the kernels of many virtual machines lack.
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

enum { MTU = 1500 };

struct packet {
  STAILQ_ENTRY(packet) next;
  long long due_ms;
  ssize_t length;
  char bytes[MTU];
};

static long long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

int main(int argc, char **argv) {
  if (argc != 3) errx(2, "usage: delay_line DEVICE MS");
  struct ifreq device = {.ifr_flags = IFF_TUN | IFF_NO_PI};
  strncpy(device.ifr_name, argv[1], IFNAMSIZ - 1);
  struct pollfd tun = {.fd = open("/dev/net/tun", O_RDWR), .events = POLLIN};
  if (tun.fd < 0 || ioctl(tun.fd, TUNSETIFF, &device) < 0) err(1, "/dev/net/tun");

  STAILQ_HEAD(, packet) queue = STAILQ_HEAD_INITIALIZER(queue);
  for (;;) {
    struct packet *oldest = STAILQ_FIRST(&queue);
    int timeout = oldest ? oldest->due_ms - now_ms() : -1;
    if (oldest && timeout <= 0) {
      if (write(tun.fd, oldest->bytes, oldest->length) < 0) warn("write");
      STAILQ_REMOVE_HEAD(&queue, next);
      free(oldest);
    } else if (poll(&tun, 1, timeout) > 0) {
      struct packet *packet = malloc(sizeof *packet);
      if (!packet || (packet->length = read(tun.fd, packet->bytes, MTU)) < 0) err(1, "read");
      packet->due_ms = now_ms() + atoi(argv[2]);
      STAILQ_INSERT_TAIL(&queue, packet, next);
    }
  }
}
