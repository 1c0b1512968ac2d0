---------------------------- MODULE JobLifeCycle ----------------------------
(***************************************************************************)
(* The life cycle of a job from submission to completion, as implemented   *)
(* in flurm/core.                                                          *)
(*                                                                         *)
(* The state has two parts. The controller's view is each job's record and *)
(* the jobs allocated to each node. The actual state of the nodes is the   *)
(* running processes and the exits that no controller has acknowledged     *)
(* yet. Each log command that affects a job is one action, as is each      *)
(* spontaneous event on a node. A process is <<job, restarts, node>>, so   *)
(* an overlap between two runs of a job is detectable.                     *)
(*                                                                         *)
(* A node holds one job at a time. Scheduling.tla covers node capacity.    *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC

CONSTANTS
    Jobs, Nodes,
    Wide,           \* jobs that need two nodes; the others need one
    Requeueable,    \* jobs that are requeued when a node fails
    MaxRestarts,
    MaxFaults,      \* maximum number of node failures
    Bug

VARIABLES
    job,        \* Jobs -> record: state, completing, alloc, host, launch, restarts, held, exit
    used,       \* Nodes -> jobs allocated to the node
    up,         \* Nodes -> TRUE while in service and cleaned of the jobs that it lost
    inFlight,   \* launch requests in transit: <<job, restarts, node>>
    procs,      \* running processes: <<job, restarts, node>>
    ends,       \* unacknowledged exits: <<job, restarts, node, exit>>
    seen,       \* launches that a node has accepted or permanently rejected: <<job, restarts>>
    staleExit,  \* TRUE once a job has been given the exit status of an earlier run
    faults
vars == <<job, used, up, inFlight, procs, ends, seen, staleExit, faults>>

Finished == {"COMPLETED", "CANCELLED", "FAILED", "TIMEOUT", "NODE_FAIL", "PREEMPTED", "BOOT_FAIL", "DEADLINE",
             "OUT_OF_MEMORY"}
Holding == {"RUNNING", "SUSPENDED"}
States == {"PENDING"} \cup Holding \cup Finished
Killed == {"CANCELLED", "TIMEOUT", "DEADLINE", "PREEMPTED"}   \* the exit status arrives after the state change

(* The implementation's TRANSITIONS table. A test checks that they match. *)
Transitions == {
    <<"PENDING", "start", "RUNNING">>,
    <<"PENDING", "cancel", "CANCELLED">>,
    <<"PENDING", "deadline", "DEADLINE">>,
    <<"PENDING", "lose node", "NODE_FAIL">>,
    <<"RUNNING", "succeed", "COMPLETED">>,
    <<"RUNNING", "fail", "FAILED">>,
    <<"RUNNING", "run out of memory", "OUT_OF_MEMORY">>,
    <<"RUNNING", "cancel", "CANCELLED">>,
    <<"RUNNING", "time out", "TIMEOUT">>,
    <<"RUNNING", "deadline", "DEADLINE">>,
    <<"RUNNING", "lose node", "NODE_FAIL">>,
    <<"RUNNING", "requeue", "PENDING">>,
    <<"RUNNING", "preempt", "PREEMPTED">>,
    <<"RUNNING", "suspend", "SUSPENDED">>,
    <<"SUSPENDED", "resume", "RUNNING">>,
    <<"SUSPENDED", "succeed", "COMPLETED">>,
    <<"SUSPENDED", "fail", "FAILED">>,
    <<"SUSPENDED", "run out of memory", "OUT_OF_MEMORY">>,
    <<"SUSPENDED", "deadline", "DEADLINE">>,
    <<"SUSPENDED", "preempt", "PREEMPTED">>,
    <<"SUSPENDED", "cancel", "CANCELLED">>,
    <<"SUSPENDED", "time out", "TIMEOUT">>,
    <<"SUSPENDED", "lose node", "NODE_FAIL">>,
    <<"SUSPENDED", "requeue", "PENDING">>
} \cup {<<state, "requeue", "PENDING">> : state \in Finished}

HasTransition(state, event) == \E t \in Transitions : t[1] = state /\ t[2] = event
NextState(state, event) == (CHOOSE t \in Transitions : t[1] = state /\ t[2] = event)[3]

IsPending(j) == job[j].state = "PENDING" /\ job[j].completing = {}
NodeCount(j) == IF j \in Wide THEN 2 ELSE 1

Init ==
    /\ job = [j \in Jobs |-> [state |-> "PENDING", completing |-> {}, alloc |-> {}, host |-> "none",
                              launch |-> "none", restarts |-> 0, held |-> FALSE, exit |-> "none"]]
    /\ used = [n \in Nodes |-> {}]
    /\ up = [n \in Nodes |-> TRUE]
    /\ inFlight = {} /\ procs = {} /\ ends = {} /\ seen = {} /\ staleExit = FALSE /\ faults = 0

SetJob(j, r) == job' = [job EXCEPT ![j] = r]

(* The job has ended, but its nodes have not yet confirmed cleanup. *)
Ended(r, event) ==
    [r EXCEPT !.state = NextState(@, event), !.launch = "none", !.completing = r.alloc]
(* The job is pending again and may start once its nodes are cleaned up. *)
Requeued(r, hold) ==
    [r EXCEPT !.state = NextState(@, "requeue"), !.launch = "none", !.restarts = @ + 1, !.held = @ \/ hold,
              !.completing = IF r.state \in Finished \/ Bug = "requeue skips COMPLETING" THEN {} ELSE r.alloc,
              !.alloc = IF r.state \in Finished THEN {} ELSE @]
MayRestart(j) == job[j].restarts < MaxRestarts

-----------------------------------------------------------------------------
(* Commands                                                                *)

(* ApplyPlan                                                               *)
Start(j, S) ==
    LET host == CHOOSE n \in S : TRUE IN
    /\ IsPending(j) \/ (Bug = "start while completing" /\ job[j].state = "PENDING")
    /\ ~job[j].held
    /\ Cardinality(S) = NodeCount(j)
    /\ \A n \in S : up[n] /\ used[n] = {}
    /\ SetJob(j, [job[j] EXCEPT !.state = NextState(@, "start"), !.alloc = S, !.host = host, !.launch = "wanted",
                                !.exit = "none"])
    /\ used' = [n \in Nodes |-> IF n \in S THEN used[n] \cup {j} ELSE used[n]]
    /\ UNCHANGED <<up, inFlight, procs, ends, seen, staleExit, faults>>

(* KillJob, ExpireJobs and administrative actions on a job. *)
ApplyEvent(j, event) ==
    /\ HasTransition(job[j].state, event)
    /\ IF job[j].state \in Holding /\ event \notin {"suspend", "resume"}
       THEN SetJob(j, Ended(job[j], event))
       ELSE SetJob(j, [job[j] EXCEPT !.state = NextState(@, event)])
    /\ UNCHANGED <<used, up, inFlight, procs, ends, seen, staleExit, faults>>

Requeue(j, hold) ==
    /\ MayRestart(j)
    /\ job[j].completing = {} /\ job[j].state # "PENDING"
    /\ SetJob(j, Requeued(job[j], hold))
    /\ UNCHANGED <<used, up, inFlight, procs, ends, seen, staleExit, faults>>

Release(j) ==
    /\ job[j].held
    /\ SetJob(j, [job[j] EXCEPT !.held = FALSE])
    /\ UNCHANGED <<used, up, inFlight, procs, ends, seen, staleExit, faults>>

(* LaunchBatch is sent to the batch host, possibly more than once. *)
Launch(j) ==
    LET launch == <<j, job[j].restarts, job[j].host>> IN
    /\ job[j].launch = "wanted" /\ job[j].state = "RUNNING"
    /\ up[job[j].host]
    /\ <<j, job[j].restarts>> \notin seen /\ launch \notin inFlight
    /\ inFlight' = inFlight \cup {launch}
    /\ UNCHANGED <<job, used, up, procs, ends, seen, staleExit, faults>>

(* The launch request arrives at any later time, even if the controller    *)
(* has marked the node down by then.                                       *)
DeliverLaunch(l) ==
    LET run == <<l[1], l[2]>> IN
    /\ inFlight' = inFlight \ {l}
    /\ seen' = seen \cup {run}
    /\ procs' = IF run \in seen THEN procs ELSE procs \cup {l}
    /\ UNCHANGED <<job, used, up, ends, staleExit, faults>>

(* LaunchDone: the batch host accepted the script. *)
LaunchDone(j) ==
    /\ job[j].launch = "wanted" /\ job[j].state = "RUNNING"
    /\ <<j, job[j].restarts>> \in seen
    /\ SetJob(j, [job[j] EXCEPT !.launch = "sent"])
    /\ UNCHANGED <<used, up, inFlight, procs, ends, seen, staleExit, faults>>

(* LaunchDone: the batch host rejected the script. *)
LaunchRefused(j) ==
    LET r == job[j].restarts IN
    /\ MayRestart(j)
    /\ job[j].launch = "wanted" /\ job[j].state = "RUNNING"
    /\ up[job[j].host]
    /\ <<j, r>> \notin seen
    /\ seen' = seen \cup {<<j, r>>}
    /\ SetJob(j, Requeued(job[j], FALSE))
    /\ UNCHANGED <<used, up, inFlight, procs, ends, staleExit, faults>>

(* On the node: the script ends by itself.                                 *)
ScriptEnds(p, exit) ==
    /\ procs' = procs \ {p}
    /\ ends' = ends \cup {<<p[1], p[2], p[3], exit>>}
    /\ UNCHANGED <<job, used, up, inFlight, seen, staleExit, faults>>

(* BatchEnded: the report identifies the job and node, but not the run. *)
ExitEvent(exit) == CASE exit = "zero" -> "succeed" [] exit = "oom" -> "run out of memory" [] OTHER -> "fail"
BatchEnded(e) ==
    LET j == e[1] r == job[j] IN
    /\ up[e[3]]
    /\ ends' = ends \ {e}
    /\ IF r.state \in Holding /\ r.completing = {} /\ r.host = e[3]
       THEN /\ staleExit' = (staleExit \/ e[2] # r.restarts)
            /\ IF HasTransition(r.state, ExitEvent(e[4]))
               THEN SetJob(j, [Ended(r, ExitEvent(e[4])) EXCEPT !.exit = e[4]])
               ELSE UNCHANGED job
       ELSE /\ UNCHANGED staleExit
            /\ IF r.completing # {} /\ r.state \in Killed /\ r.exit = "none" /\ r.host = e[3]
               THEN SetJob(j, [r EXCEPT !.exit = e[4]])
               ELSE UNCHANGED job
    /\ UNCHANGED <<used, up, inFlight, procs, seen, faults>>

(* TerminateJob reaches a node of a completing job. From then on the node  *)
(* rejects earlier launch requests for that job.                           *)
ProcsOn(j, n) == {p \in procs : p[1] = j /\ p[3] = n}
PastRuns(j) == {<<j, r>> : r \in 0..job[j].restarts - (IF job[j].state = "PENDING" THEN 1 ELSE 0)}
Terminate(j, n) ==
    /\ n \in job[j].completing /\ up[n]
    /\ ProcsOn(j, n) # {} \/ ~(PastRuns(j) \subseteq seen)
    /\ procs' = procs \ ProcsOn(j, n)
    /\ ends' = ends \cup {<<j, p[2], n, "signal">> : p \in ProcsOn(j, n)}
    /\ seen' = seen \cup PastRuns(j)
    /\ UNCHANGED <<job, used, up, inFlight, staleExit, faults>>

(* Release one node from the job's allocation. *)
FreeNode(j, n) ==
        LET remaining == job[j].completing \ {n} IN
        /\ used' = [used EXCEPT ![n] = @ \ {j}]
        /\ SetJob(j, [job[j] EXCEPT !.completing = remaining, !.alloc = IF remaining = {} /\ job[j].state = "PENDING" THEN {} ELSE @])

Unreported(j, n) == {e \in ends : e[1] = j /\ e[3] = n}
(* EpilogDone: cleanup is complete. The node daemon sends reports in       *)
(* order, so this follows all its other reports about the job.             *)
EpilogDone(j, n) ==
    /\ n \in job[j].completing /\ up[n]
    /\ (ProcsOn(j, n) = {} /\ PastRuns(j) \subseteq seen) \/ Bug = "node freed while the job runs"
    /\ Unreported(j, n) = {} \/ Bug = "epilog reported before the job's end"
    /\ FreeNode(j, n)
    /\ UNCHANGED <<up, inFlight, procs, ends, seen, staleExit, faults>>

(* NodesMissing(down): the node is marked down and its jobs lose it. *)
Lost(j, n) ==
    LET r == job[j]
        after == IF r.state \notin Holding THEN r
                 ELSE IF j \in Requeueable /\ MayRestart(j) THEN Requeued(r, FALSE) ELSE Ended(r, "lose node")
        remaining == after.completing \ {n}
    IN [after EXCEPT !.completing = remaining, !.alloc = IF remaining = {} /\ after.state = "PENDING" THEN {} ELSE @]
NodeDown(n) ==
    /\ up[n] /\ faults < MaxFaults
    /\ faults' = faults + 1
    /\ up' = [up EXCEPT ![n] = FALSE]
    /\ job' = [j \in Jobs |-> IF j \in used[n] THEN Lost(j, n) ELSE job[j]]
    /\ used' = [used EXCEPT ![n] = {}]
    /\ UNCHANGED <<inFlight, procs, ends, seen, staleExit>>

(* The processes on a down node die or are killed on request. *)
ProcessesGone(n) ==
    /\ ~up[n]
    /\ \E p \in procs : p[3] = n
    /\ procs' = {p \in procs : p[3] # n}
    /\ UNCHANGED <<job, used, up, inFlight, ends, seen, staleExit, faults>>

(* RegisterNode, plus EpilogDone for each lost job. A down node returns    *)
(* after cleanup and rejects launch requests that are still in transit.    *)
(* Its unsent reports concern jobs that it no longer has.                  *)
NodeBack(n) ==
    /\ ~up[n]
    /\ (\A p \in procs : p[3] # n) \/ Bug = "node returns with stale processes"
    /\ up' = [up EXCEPT ![n] = TRUE]
    /\ ends' = {e \in ends : e[3] # n}
    /\ seen' = IF Bug = "returned node accepts a stale launch" THEN seen
                ELSE seen \cup {<<l[1], l[2]>> : l \in {l \in inFlight : l[3] = n}}
    /\ UNCHANGED <<job, used, inFlight, procs, staleExit, faults>>

-----------------------------------------------------------------------------
DaemonAction(j) == Launch(j) \/ LaunchDone(j) \/ (\E l \in inFlight : l[1] = j /\ DeliverLaunch(l)) \/ \E n \in Nodes : Terminate(j, n) \/ EpilogDone(j, n)
Reported == \E e \in ends : BatchEnded(e)
NodeAction(n) == ProcessesGone(n) \/ NodeBack(n)
ScriptAction(p) == \E exit \in {"zero", "one", "oom"} : ScriptEnds(p, exit)
TimeOut(j) == job[j].state \in Holding /\ ApplyEvent(j, "time out")
Starts(j) == \E S \in SUBSET Nodes : Start(j, S)
UserAction(j) ==
    \/ \E event \in {"cancel", "deadline", "suspend", "resume"} : ApplyEvent(j, event)
    \/ \E hold \in BOOLEAN : Requeue(j, hold)
    \/ Release(j) \/ LaunchRefused(j)

Next ==
    \/ \E j \in Jobs : DaemonAction(j) \/ TimeOut(j) \/ Starts(j) \/ UserAction(j)
    \/ Reported
    \/ \E n \in Nodes : NodeAction(n) \/ NodeDown(n)
    \/ \E p \in procs : ScriptAction(p)

Spec == Init /\ [][Next]_vars
LiveSpec ==
    /\ Spec
    /\ \A j \in Jobs : WF_vars(DaemonAction(j)) /\ SF_vars(TimeOut(j)) /\ SF_vars(Starts(j))
    /\ WF_vars(Reported)
    /\ \A n \in Nodes : WF_vars(NodeAction(n))

-----------------------------------------------------------------------------
TypeOK ==
    /\ \A j \in Jobs : job[j].state \in States /\ job[j].completing \subseteq Nodes
                       /\ job[j].launch \in {"none", "wanted", "sent"} /\ job[j].restarts <= MaxRestarts
    /\ \A p \in procs : p[1] \in Jobs /\ p[3] \in Nodes

(* A job holds a node exactly while it is running or completing there. *)
AllocationsAreConsistent ==
    \A j \in Jobs : \A n \in Nodes :
        j \in used[n] <=> \/ job[j].state \in Holding /\ n \in job[j].alloc /\ up[n]
                          \/ n \in job[j].completing
OneJobPerNode == \A n \in Nodes : Cardinality(used[n]) <= 1

(* No job runs twice at the same time on nodes that are in service. *)
NoConcurrentRuns == \A p, q \in procs : p[1] = q[1] /\ up[p[3]] /\ up[q[3]] => p = q
(* A process on a node in service belongs to a job allocated to it. *)
NoOrphanedProcesses == \A p \in procs : up[p[3]] => p[1] \in used[p[3]]

ExitMatchesState ==
    \A j \in Jobs : /\ job[j].state = "COMPLETED" => job[j].exit = "zero"
                    /\ job[j].state = "FAILED" => job[j].exit \in {"one", "signal"}
                    /\ job[j].state = "OUT_OF_MEMORY" => job[j].exit = "oom"
NoStaleExitStatus == ~staleExit

(* Every state change is in Transitions. A finished job changes state only *)
(* through a requeue, which increments its restart count.                  *)
OnlyKnownTransitions ==
    [][\A j \in Jobs : job'[j].state # job[j].state =>
          \E t \in Transitions : t[1] = job[j].state /\ t[3] = job'[j].state]_vars
TerminalStaysTerminal ==
    [][\A j \in Jobs : job[j].state \in Finished =>
          \/ job'[j].state = job[j].state
          \/ job'[j].state = "PENDING" /\ job'[j].restarts = job[j].restarts + 1]_vars

StartedJobsEnd == \A j \in Jobs : job[j].state = "RUNNING" ~> (job[j].state \in Finished \/ job[j].held)
NodesEventuallyReleased == \A j \in Jobs : job[j].completing # {} ~> job[j].completing = {}
=============================================================================
