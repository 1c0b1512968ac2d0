"""`flurm cp`: `transfer` passes pages between two ends, and `job_directories` finds the ends on a job's nodes."""
