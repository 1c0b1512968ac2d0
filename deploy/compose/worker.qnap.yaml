# Overrides for a worker in Container Station on a QNAP NAS, which leave CPU and memory to the NAS's own services.
#
#     docker compose -f worker.yaml -f worker.qnap.yaml up --detach --wait
services:
  worker:
    hostname: ${FLURM_NODE_NAME:-qnap}
    environment:
      FLURM_CPUS: ${FLURM_CPUS:-1}
      FLURM_MEMORY: ${FLURM_MEMORY:-1024}
      FLURM_FEATURES: ${FLURM_FEATURES:-qnap}
    mem_limit: ${FLURM_MEMORY:-1024}m
    shm_size: 256m
    volumes: ["${FLURM_DATA:-/share/Public}:/data"]
