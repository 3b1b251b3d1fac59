/* Joins network namespaces by a network that takes time. Their hosts are 10.77.0.1, 10.77.0.2 and so on.
 *
 * usage: wire ROUND_TRIP_US NAMESPACE...
 *
 * Unlike benches/relay it delays IP packets, so connecting takes a round trip too. Prints a line when it is ready, and ends when its
 * standard input does.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define HOSTS_MAX 8
#define SECOND_NS 1000000000LL
/* The offset of the destination's last byte in an IPv4 header. */
#define DESTINATION 19

struct packet {
	struct packet *next;
	long long due_ns;
	size_t size;
	unsigned char bytes[];
};

/* All packets have the same delay, so the first is due first. */
static struct packet *first, **last = &first;
/* The standard input, and then each host's device. */
static struct pollfd files[1 + HOSTS_MAX];
static int hosts;

static long long now_ns(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static int open_device(const char *namespace, int host)
{
	struct ifreq request = {.ifr_name = "wire", .ifr_flags = IFF_TUN | IFF_NO_PI};
	char command[160];
	if (setns(open(namespace, O_RDONLY), CLONE_NEWNET) != 0) {
		err(1, "%s", namespace);
	}
	int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
	if (device < 0 || ioctl(device, TUNSETIFF, &request) != 0) {
		err(1, "/dev/net/tun");
	}
	snprintf(command, sizeof command, "ip address add 10.77.0.%d/24 dev wire && ip link set wire up mtu 60000 txqueuelen 5000", host);
	if (system(command) != 0) {
		errx(1, "failed: %s", command);
	}
	return device;
}

static void receive(int device, long long delay_ns)
{
	static unsigned char buffer[65536];
	for (ssize_t size; (size = read(device, buffer, sizeof buffer)) > DESTINATION;) {
		if (buffer[0] >> 4 != 4 || buffer[DESTINATION] < 1 || buffer[DESTINATION] > hosts) {
			continue;
		}
		struct packet *packet = malloc(sizeof *packet + size);
		if (packet == NULL) {
			err(1, "malloc");
		}
		*packet = (struct packet){.due_ns = now_ns() + delay_ns, .size = size};
		memcpy(packet->bytes, buffer, size);
		*last = packet;
		last = &packet->next;
	}
}

static void deliver(void)
{
	while (first != NULL && first->due_ns <= now_ns()) {
		struct packet *packet = first;
		if (write(files[packet->bytes[DESTINATION]].fd, packet->bytes, packet->size) < 0) {
			warn("a packet is lost");
		}
		first = packet->next;
		if (first == NULL) {
			last = &first;
		}
		free(packet);
	}
}

int main(int argc, char **argv)
{
	hosts = argc - 2;
	if (hosts < 1 || hosts > HOSTS_MAX) {
		errx(2, "usage: wire ROUND_TRIP_US NAMESPACE... (at most %d)", HOSTS_MAX);
	}
	long long delay_ns = atoll(argv[1]) * 1000 / 2;
	for (int host = 0; host <= hosts; host++) {
		files[host] = (struct pollfd){.fd = host == 0 ? STDIN_FILENO : open_device(argv[host + 1], host), .events = POLLIN};
	}
	prctl(PR_SET_TIMERSLACK, 1);
	puts("ready");
	fflush(stdout);
	while (files[0].revents == 0) {
		long long left_ns = first != NULL ? first->due_ns - now_ns() : SECOND_NS;
		left_ns = left_ns > 0 ? left_ns : 0;
		ppoll(files, hosts + 1, &(struct timespec){left_ns / SECOND_NS, left_ns % SECOND_NS}, NULL);
		for (int host = 1; host <= hosts; host++) {
			if (files[host].revents != 0) {
				receive(files[host].fd, delay_ns);
			}
		}
		deliver();
	}
}
