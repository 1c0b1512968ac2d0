/* Load generator that uses the public libslurm API, so the same client measures Slurm and FLURM. It connects to the
 * controller in $SLURM_CONF. bench/load.py compiles and runs it:
 *
 *   load ping COUNT THREADS           controller pings
 *   load submit COUNT THREADS         batch jobs, held: they are never scheduled
 *   load short COUNT THREADS          batch jobs that run /bin/true, then wait until the last has ended
 *   load jobs COUNT                   all job records, COUNT times
 *   load cancel FIRST COUNT THREADS   cancel jobs by id
 *
 * Prints one line of JSON. Errors go to stderr and make the exit status 1. */
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>
#include "submit.h"

#define MAX_THREADS 256
#define MAX_ERRORS_SHOWN 3
#define POLL_NS 20000000L
#define END_TIMEOUT_S 600.0

typedef int (*request_fn)(int index);

static atomic_int next_index, errors;
static atomic_uint records, last_job;
static int count, first_job;
static request_fn request;
static double *latency_ms;

static double now_s(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec + t.tv_nsec / 1e9;
}

static int submit(int held)
{
	uint32_t id = submit_job("load", held);
	for (uint32_t seen = last_job; id > seen; seen = last_job)
		if (atomic_compare_exchange_strong(&last_job, &seen, id))
			break;
	return id ? 0 : -1;
}

static int do_ping(int index) { (void) index; return slurm_ping(0); }
static int do_submit(int index) { (void) index; return submit(1); }
static int do_short(int index) { (void) index; return submit(0); }
static int do_cancel(int index) { return slurm_kill_job(first_job + index, SIGKILL, 0); }

static int do_jobs(int index)
{
	(void) index;
	job_info_msg_t *response = NULL;
	int failed = slurm_load_jobs(0, &response, SHOW_ALL | SHOW_DETAIL);
	if (!failed)
		records = response->record_count;
	if (response)
		slurm_free_job_info_msg(response);
	return failed;
}

static void *worker(void *unused)
{
	for (int index; (index = next_index++) < count;) {
		double start_s = now_s();
		int failed = request(index);
		latency_ms[index] = (now_s() - start_s) * 1e3;
		if (failed && errors++ < MAX_ERRORS_SHOWN)
			fprintf(stderr, "%s\n", slurm_strerror(slurm_get_errno()));
	}
	return unused;
}

static double run(int threads)
{
	pthread_t ids[MAX_THREADS];
	double start_s = now_s();
	for (int i = 0; i < threads; i++)
		pthread_create(&ids[i], NULL, worker, NULL);
	for (int i = 0; i < threads; i++)
		pthread_join(ids[i], NULL);
	return now_s() - start_s;
}

static int has_ended(const job_info_t *job)
{
	return (job->job_state & JOB_STATE_BASE) >= JOB_COMPLETE && !(job->job_state & JOB_COMPLETING);
}

/* Count unfinished jobs, among all jobs or only the last one submitted. Return -1 if the query fails. */
static int count_unfinished(int all_jobs)
{
	job_info_msg_t *response = NULL;
	if (all_jobs ? slurm_load_jobs(0, &response, SHOW_ALL) : slurm_load_job(&response, last_job, SHOW_ALL)) {
		errors++;
		fprintf(stderr, "%s\n", slurm_strerror(slurm_get_errno()));
		return -1;
	}
	int unfinished = 0;
	for (uint32_t i = 0; i < response->record_count; i++)
		unfinished += !has_ended(&response->job_array[i]);
	records = response->record_count;
	slurm_free_job_info_msg(response);
	return unfinished;
}

/* Wait until all jobs have ended. Poll only the last job until it ends, which is cheap for the controller. */
static void wait_for_jobs(void)
{
	double deadline_s = now_s() + END_TIMEOUT_S;
	struct timespec pause = {0, POLL_NS};
	int all_jobs = 0, unfinished;
	while ((unfinished = count_unfinished(all_jobs)) > 0 || !all_jobs) {
		if (unfinished < 0)
			return;
		if (now_s() > deadline_s) {
			errors++;
			fprintf(stderr, "jobs were still to end after %.0f s\n", END_TIMEOUT_S);
			return;
		}
		all_jobs |= !unfinished;
		if (unfinished)
			nanosleep(&pause, NULL);
	}
}

static int compare_doubles(const void *a, const void *b)
{
	double x = *(const double *) a, y = *(const double *) b;
	return (x > y) - (x < y);
}

static void print_result(const char *verb, int threads, double seconds, double last_end_s)
{
	printf("{\"verb\": \"%s\", \"count\": %d, \"threads\": %d, \"errors\": %d, \"records\": %u, \"seconds\": %.6f, "
	       "\"last_end_s\": %.6f, ", verb, count, threads, (int) errors, (unsigned) records, seconds, last_end_s);
	printf("\"first_ms\": %.3f, ", latency_ms[0]);
	qsort(latency_ms, count, sizeof(double), compare_doubles);
	printf("\"p50_ms\": %.3f, \"p99_ms\": %.3f}\n", latency_ms[count / 2], latency_ms[(int) (count * 0.99)]);
}

int main(int argc, char **argv)
{
	const struct { const char *verb; request_fn request; } verbs[] = {
		{"ping", do_ping}, {"submit", do_submit}, {"short", do_short}, {"jobs", do_jobs}, {"cancel", do_cancel},
	};
	for (size_t i = 0; argc > 2 && i < sizeof(verbs) / sizeof(*verbs); i++)
		if (!strcmp(argv[1], verbs[i].verb))
			request = verbs[i].request;
	int next = 2;
	if (request == do_cancel && argc > 3)
		first_job = atoi(argv[next++]);
	count = request ? atoi(argv[next++]) : 0;
	int threads = argc > next ? atoi(argv[next]) : 1;
	if (count < 1 || threads < 1 || threads > MAX_THREADS) {
		fprintf(stderr, "usage: load ping|submit|short|jobs|cancel [FIRST] COUNT [THREADS]\n");
		return 2;
	}
	latency_ms = calloc(count, sizeof(double));
	slurm_init(NULL);
	double start_s = now_s();
	double seconds = run(threads);
	if (request == do_short && !errors)
		wait_for_jobs();
	print_result(argv[1], threads, seconds, now_s() - start_s);
	return errors != 0;
}
