"""Burst buffers: fast room that a job's data are brought to before it runs, and taken from after it.

A site's script does all the work. Here is decided which of its functions is called when:

    pending --room in its pool--> staging-in --> staged-in --nodes--> pre-run --> running
    running --the run is over--> post-run --> staging-out --> teardown --> complete

A job that ends before it has run, or in a hurry, goes straight to teardown; one that is requeued goes all the way, and
then begins at the top. Each call is a program in `Cluster.programs`, so a new leader calls again what had not ended.

`room` has the pools, and who may begin; `stages` the calls, and how a buffer follows its job; `answers` what comes of
a call that has ended, and of the clock. From its stage-in until it is complete a job's id is in `Cluster.buffers`, its
size is taken of its pool, and the job is not forgotten.
"""
