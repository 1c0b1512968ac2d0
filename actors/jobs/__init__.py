"""The workers under `flurm_job_sup`, which do the leader's work on jobs that no client has asked for.

Each is a `flurm.controller.worker.Worker` whose `Message` union lists what it receives. Start with `config_proposer`,
which tells the others when this controller has taken over.
"""
