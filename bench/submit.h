/* Batch job submission through the public libslurm API, shared by the load generator and the failover tests. */
#include <stdint.h>
#include <unistd.h>
#include <slurm/slurm.h>
#include <slurm/slurm_errno.h>

/* Submit a job that runs `true`, optionally held. Return the job ID, or 0 with errno set. */
static uint32_t submit_job(char *name, int held)
{
	/* As with `sbatch --chdir /tmp`, the job may run on any node. */
	char *environment[] = {"PATH=/usr/bin:/bin", "SLURM_SUBMIT_DIR=/", NULL};
	job_desc_msg_t job;
	submit_response_msg_t *response = NULL;
	uint32_t id = 0;
	slurm_init_job_desc_msg(&job);
	job.name = name;
	job.script = "#!/bin/sh\ntrue\n";
	job.work_dir = "/tmp";
	job.std_in = job.std_out = job.std_err = "/dev/null";
	job.environment = environment;
	job.env_size = 2;
	job.user_id = getuid();
	job.group_id = getgid();
	job.min_cpus = job.min_nodes = job.num_tasks = 1;
	job.time_limit = 5;
	if (held)
		job.priority = 0;
	if (slurm_submit_batch_job(&job, &response) == SLURM_SUCCESS && response)
		id = response->job_id;
	if (response)
		slurm_free_submit_response_response_msg(response);
	return id;
}
