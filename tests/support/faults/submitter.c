/* Submits held batch jobs one at a time through the public libslurm API, for SECONDS or until SIGTERM.
 *
 *   submitter NAME SECONDS [PAUSE_MS]
 *
 * Prints one line per request: start and end time (CLOCK_MONOTONIC, in milliseconds), the job ID or 0, and Slurm's
 * error number or 0. The jobs are named NAME-1, NAME-2 and so on.
 */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>
#include "submit.h"

static volatile sig_atomic_t stop_requested;

static void request_stop(int signal)
{
	(void) signal;
	stop_requested = 1;
}

static double now_ms(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1e3 + t.tv_nsec / 1e6;
}

int main(int argc, char **argv)
{
	if (argc != 3 && argc != 4) {
		fprintf(stderr, "usage: submitter NAME SECONDS [PAUSE_MS]\n");
		return 2;
	}
	struct sigaction action = {.sa_handler = request_stop};
	sigaction(SIGTERM, &action, NULL);
	signal(SIGPIPE, SIG_IGN);
	double deadline_ms = now_ms() + atof(argv[2]) * 1e3;
	for (int number = 1; !stop_requested && now_ms() < deadline_ms; number++) {
		char name[256];
		snprintf(name, sizeof(name), "%s-%d", argv[1], number);
		double start_ms = now_ms();
		unsigned id = submit_job(name, 1);
		printf("%.1f %.1f %u %d\n", start_ms, now_ms(), id, id ? 0 : errno);
		fflush(stdout);
		if (argc == 4 && atoi(argv[3]))
			usleep(atoi(argv[3]) * 1000);
	}
	return 0;
}
