"""The gateway: a controller's HTTPS server for file transfers and for clients outside the cluster.

It runs in a child OS process (`actors.gateway`), which has no key and no copy of the state. For those, a handler asks
the controller to run a function.

    routes      the table of routes, and who may use each
    app         authenticates each request and applies the caller's limits
    handling    what a handler needs: request bodies, responses and `in_controller`
    callers     verifies credentials, in the controller
    accounts    the routes that log in and that describe users
    relay       the routes that carry Slurm requests, of which `allowed` has the list
    on_behalf   makes those requests as the caller, in the controller
    tunnels     the routes that join a WebSocket to a service in a job, or to the web UI
    job_access  finds that job and adds its step, in the controller
    messages    the values that pass between the two processes

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
