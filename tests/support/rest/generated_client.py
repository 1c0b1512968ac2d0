"""A script that exercises a client built by OpenAPI Generator: `generated_client.py VERSION URL TOKEN`.

It runs in the generator's environment. The client's models validate every response.
"""

import inspect
import sys

import openapi_client as client

version, url, token = sys.argv[1:]
configuration = client.Configuration(host=url, api_key={"token": token})
slurm, slurmdb = (api(client.ApiClient(configuration)) for api in (client.SlurmApi, client.SlurmdbApi))


def call(api, name, *arguments, **kwargs):
    """Call the named operation, assert that it reports no errors and return the response."""
    area = "slurm" if api is slurm else "slurmdb"
    response = getattr(api, f"{area}_v00{version}_{name}")(*arguments, **kwargs)
    assert not response.errors, response.errors
    return response


def body_argument(api, name, values):
    """Return the keyword argument for an operation's request body, which is its last parameter."""
    area = "slurm" if api is slurm else "slurmdb"
    parameters = inspect.signature(getattr(api, f"{area}_v00{version}_{name}")).parameters
    key = [candidate for candidate in parameters if not candidate.startswith("_")][-1]
    model = next(
        getattr(client, candidate)
        for candidate in dir(client)
        if candidate.lower() == key.replace("_", "") and candidate[0].isupper()
    )
    return {key: model.from_dict(values)}


job = {"name": "made", "hold": True, "environment": ["A=1"], "time_limit": {"set": True, "number": 3}}
job["current_working_directory"] = "/tmp"
job_id = call(
    slurm, "post_job_submit", **body_argument(slurm, "post_job_submit", {"script": "#!/bin/sh", "job": job})
).job_id
call(slurm, "post_job", str(job_id), **body_argument(slurm, "post_job", {"comment": "changed"}))
call(slurm, "delete_job", str(job_id))
(job_info,) = call(slurm, "get_job", str(job_id)).jobs
print(job_info.name, job_info.comment, job_info.time_limit.number, *job_info.job_state)
call(slurm, "post_node", "n3", **body_argument(slurm, "post_node", {"comment": "seen"}))
print(call(slurm, "get_node", "n3").nodes[0].comment)

for name in ("ping", "jobs", "nodes", "partitions", "diag", "reservations", "licenses", "shares"):
    call(slurm, f"get_{name}")
for name in ("jobs", "accounts", "users", "associations", "qos", "tres", "clusters", "wckeys", "config", "diag"):
    call(slurmdb, f"get_{name}")
print(*(each.step.name for each in call(slurmdb, "get_job", "70000").jobs[0].steps))
try:
    call(slurm, "get_job", "9")
except client.exceptions.NotFoundException as error:
    print(error.status)
