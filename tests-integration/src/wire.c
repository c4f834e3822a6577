/* A wire with delay, bandwidth, a finite buffer and chance losses between two network namespaces: one tap device in each.
 *
 *   wire NS_A DEV_A NS_B DEV_B DELAY_US MBIT_TO_A MBIT_TO_B BUFFER_BYTES LOSS_PPM SPREAD_PERCENT PERIOD_MS
 *
 * NS: file of a namespace. DELAY: one way. MBIT 0: no limit. LOSS: frames of a million, both ways. Prints a line when the devices are there;
 * ends with its standard input. In each PERIOD, the bandwidth takes a random value within SPREAD of MBIT.
 */
#define _GNU_SOURCE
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

#define SLOTS 32768
#define FRAME 1600

struct slot { long long due; int len; char data[FRAME]; };
struct way { int in, out; unsigned head, tail; double mbit, factor; long long busy, period_end; struct slot *ring; };

static long long now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

static int tap(const char *ns, const char *dev) {
	int fd = open(ns, O_RDONLY);
	if (fd < 0 || setns(fd, CLONE_NEWNET)) { perror(ns); exit(1); }
	close(fd);
	struct ifreq r = { .ifr_flags = IFF_TAP | IFF_NO_PI };
	strncpy(r.ifr_name, dev, IFNAMSIZ - 1);
	if ((fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK)) < 0 || ioctl(fd, TUNSETIFF, &r)) { perror(dev); exit(1); }
	return fd;
}

int main(int n, char **v) {
	if (n != 12) { fprintf(stderr, "usage: see wire.c\n"); return 2; }
	prctl(PR_SET_TIMERSLACK, 1000UL);
	int a = tap(v[1], v[2]), b = tap(v[3], v[4]);
	long long delay = atoll(v[5]) * 1000, buffer = atoll(v[8]), loss = atoll(v[9]), period = atoll(v[11]) * 1000000;
	double spread = atof(v[10]) / 100;
	struct way w[2] = { { .in = a, .out = b, .mbit = atof(v[7]) }, { .in = b, .out = a, .mbit = atof(v[6]) } };
	for (int i = 0; i < 2; i++)
		if (!(w[i].ring = malloc(sizeof(struct slot) * SLOTS))) return 1;
	// With a fixed seed, every link in every round of a benchmark would lose the same packets.
	srandom(now());
	puts("up");
	fflush(stdout);
	for (;;) {
		long long t = now(), next = t + 1000000000;
		for (int i = 0; i < 2; i++) {
			struct way *q = &w[i];
			double ns_per_byte = q->mbit > 0 ? 8000 / q->mbit : 0;
			for (int k = 0; k < 256 && q->head - q->tail < SLOTS; k++) {
				struct slot *s = &q->ring[q->head % SLOTS];
				if ((s->len = read(q->in, s->data, FRAME)) <= 0) break;
				if (loss && random() % 1000000 < loss) continue;
				t = now();
				if (ns_per_byte) {
					if (q->busy < t) q->busy = t;
					if ((q->busy - t) / ns_per_byte > buffer) continue;       /* the bottleneck's buffer is full */
					if (q->busy >= q->period_end) {
						q->factor = 1 + spread * (2.0 * random() / RAND_MAX - 1);
						q->period_end = q->busy + period;
					}
					q->busy += s->len * ns_per_byte / q->factor;
				}
				s->due = (ns_per_byte ? q->busy : t) + delay;
				q->head++;
			}
			for (; q->tail != q->head && q->ring[q->tail % SLOTS].due <= t; q->tail++) {
				struct slot *s = &q->ring[q->tail % SLOTS];
				if (write(q->out, s->data, s->len) < 0) {}                  /* the device is down */
			}
			if (q->tail != q->head && q->ring[q->tail % SLOTS].due < next) next = q->ring[q->tail % SLOTS].due;
		}
		long long wait = next - now();
		struct timespec ts = { wait > 0 ? wait / 1000000000 : 0, wait > 0 ? wait % 1000000000 : 0 };
		struct pollfd p[3] = { { a, POLLIN, 0 }, { b, POLLIN, 0 }, { 0, POLLIN, 0 } };
		ppoll(p, 3, &ts, NULL);
		if (p[2].revents) return 0;
	}
}
