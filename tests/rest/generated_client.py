"""What a user does with a client that OpenAPI Generator has made: `generated_client.py VERSION URL TOKEN`.

It runs in the generator's environment; the client's models check every answer.
"""

import inspect
import sys

import openapi_client as client

version, url, token = sys.argv[1:]
configuration = client.Configuration(host=url, api_key={"token": token})
slurm, slurmdb = (api(client.ApiClient(configuration)) for api in (client.SlurmApi, client.SlurmdbApi))


def call(api, name, *arguments, **named):
    area = "slurm" if api is slurm else "slurmdb"
    answer = getattr(api, f"{area}_v00{version}_{name}")(*arguments, **named)
    assert not answer.errors, answer.errors
    return answer


def body(api, name, values):
    """The model that an operation takes last."""
    area = "slurm" if api is slurm else "slurmdb"
    taken = inspect.signature(getattr(api, f"{area}_v00{version}_{name}")).parameters
    key = [each for each in taken if not each.startswith("_")][-1]
    model = next(
        getattr(client, each) for each in dir(client) if each.lower() == key.replace("_", "") and each[0].isupper()
    )
    return {key: model.from_dict(values)}


job = {"name": "made", "hold": True, "environment": ["A=1"], "time_limit": {"set": True, "number": 3}}
job["current_working_directory"] = "/tmp"
job_id = call(slurm, "post_job_submit", **body(slurm, "post_job_submit", {"script": "#!/bin/sh", "job": job})).job_id
call(slurm, "post_job", str(job_id), **body(slurm, "post_job", {"comment": "changed"}))
call(slurm, "delete_job", str(job_id))
(found,) = call(slurm, "get_job", str(job_id)).jobs
print(found.name, found.comment, found.time_limit.number, *found.job_state)
call(slurm, "post_node", "n3", **body(slurm, "post_node", {"comment": "seen"}))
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
