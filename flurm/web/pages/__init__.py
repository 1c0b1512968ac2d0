"""The pages of the web UI (docs/user-guide/web-ui.md). Start reading at `handlers.py`.

A page is a module and a template of the same name, listed in `flurm.web.routes`. Its `view(page)` returns the
template's values without blocking. An optional `gather(page)` coroutine first fetches remote data. A page is sent as a
document, and then as a stream of changed blocks to the script in `static/`.

    site, request           state shared by all users; one request and its user
    handlers, live          responses for pages, files and forms; live updates
    repeated_forms          one action for a form that is sent twice
    render, filters         templates and static files; value formatting
    render_queue            fair, CPU-limited scheduling of rendering
    from_replica            rendering in the read replica
    sessions                login cookies, local users and the same-origin check
    oidc_login              login through an OpenID Connect provider
    job_groups, queue       grouping, filtering and sorting of jobs
    job_dependencies        a job's dependencies in words
    job_ids                 job IDs in URLs
    rows, purged_jobs       display values of a job; jobs from accounting
    probes, usage_sampler   output and usage from nodes; `charts` plots the usage
    results, curve_charts   parameters, metrics and curves from nodes
    array_folding           one row for many tasks of a job array
    array_tasks             the tasks of an array for its page
    array_failures          the last lines of an array's failed tasks
    array_retries           the arrays that retry an array's failed tasks
    user_client             the client of the commands, as the logged-in user
    registry, admin         accounts and QOS from accounting; the administration forms
    forecast                data for the schedule page
    other_controllers       where to go if this controller fails
    safety, job_files       failover and single copies on the front page; a job's copies and its download

Permissions come from the RPC layer: `flurm.web.viewer` filters what a user sees, and `flurm.web.auth` sends each action
as an RPC from that user.

The import rules of `flurm.web` apply here too.
"""
