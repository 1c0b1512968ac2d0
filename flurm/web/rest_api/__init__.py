"""The server of the REST API, whose tables and operations are in `flurm.rest`.

Start with `routes`. `exchange` and `execution` run one request, and `worker` does so in another process for a large
listing.
"""
