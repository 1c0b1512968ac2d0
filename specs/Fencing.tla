------------------------------- MODULE Fencing -------------------------------
(***************************************************************************)
(* The lease of one fenced run on one node, and the start of the next run. *)
(* Nodes hold their leases independently, so one stands for all of them.   *)
(*                                                                         *)
(* Timers count down in ticks of the leaders' clocks. On the node's clock, *)
(* a lease may last up to Drift ticks longer. Messages can be delayed for  *)
(* any time or lost, and the launch can arrive at any time. A dead flurmd  *)
(* is a node that sends no more requests. A deposed leader keeps its old   *)
(* view of the state, but can neither confirm its leadership nor commit.   *)
(***************************************************************************)
EXTENDS Naturals

CONSTANTS Lease, Drift, MaxTerm, MaxRequests, Bug

VARIABLES
    term,       \* the current leader
    view,       \* by leader, the node's entitlement: "current", "ending" or "none"
    wait,       \* ticks until the current leader regards the lease as expired
    rerun,      \* whether the lease is closed, so that the next run may execute
    net,        \* requests on their way to a leader and back
    left,       \* ticks until the lease expires on the node
    known,      \* the entitlement as the node knows it
    procs       \* the run's processes: "unstarted", "running", "frozen" or "dead"
vars == <<term, view, wait, rerun, net, left, known, procs>>

FullWait == IF Bug = "no margin for clock drift" THEN Lease ELSE Lease + Drift
Max(a, b) == IF a > b THEN a ELSE b
Less(t) == IF t > 0 THEN t - 1 ELSE 0
Idle == [stage |-> "idle", leader |-> 0, left |-> 0, releases |-> FALSE]
Slots == 1..MaxRequests

Init ==
    /\ term = 1 /\ view = [t \in 1..MaxTerm |-> "current"] /\ wait = 0 /\ rerun = FALSE
    /\ net = [i \in Slots |-> Idle] /\ left = 0 /\ known = "current" /\ procs = "unstarted"

(* Time passes, and the guard freezes the run when its lease expires.      *)
Tick ==
    /\ wait' = Less(wait) /\ left' = Less(left)
    /\ net' = [i \in Slots |-> [net[i] EXCEPT !.left = Less(@)]]
    /\ procs' = IF procs = "running" /\ left' = 0 THEN "frozen" ELSE procs
    /\ UNCHANGED <<term, view, rerun, known>>

Send(i) ==
    /\ net[i] = Idle
    /\ \E duration \in Lease..(Lease + Drift) :
        net' = [net EXCEPT ![i] = [stage |-> "sent", leader |-> 0, left |-> duration, releases |->
            known = "none" /\ (procs \in {"unstarted", "dead"} \/ Bug = "release before the processes are gone")]]
    /\ UNCHANGED <<term, view, wait, rerun, left, known, procs>>

(* The read barrier. The leader may be deposed before it answers.          *)
Confirm(i) ==
    /\ net[i].stage = "sent"
    /\ \E t \in IF Bug = "grant without confirmed leadership" THEN 1..term ELSE {term} :
        net' = [net EXCEPT ![i].stage = "confirmed", ![i].leader = t]
    /\ UNCHANGED <<term, view, wait, rerun, left, known, procs>>

Answer(i) ==
    LET m == net[i] IN
    /\ m.stage = "confirmed"
    /\ net' = [net EXCEPT ![i] = [Idle EXCEPT !.stage = view[m.leader], !.left = m.left]]
    /\ wait' = IF m.leader # term THEN wait ELSE IF view[term] # "none" THEN FullWait ELSE IF m.releases THEN 0 ELSE wait
    /\ UNCHANGED <<term, view, rerun, left, known, procs>>

Receive(i) ==
    LET m == net[i] IN
    /\ m.stage \in {"current", "ending", "none"}
    /\ known' = IF known = "none" \/ m.stage = "current" THEN known ELSE m.stage
    /\ left' = IF known' = "none" THEN left ELSE Max(left, IF Bug = "lease counted from the reply" THEN Lease ELSE m.left)
    /\ net' = [net EXCEPT ![i] = Idle]
    /\ UNCHANGED <<term, view, wait, rerun, procs>>

Lose(i) == net' = [net EXCEPT ![i] = Idle] /\ UNCHANGED <<term, view, wait, rerun, left, known, procs>>

(* The guard starts, thaws or kills the processes.                         *)
Guard ==
    /\ \/ procs \in {"unstarted", "frozen"} /\ left > 0 /\ known = "current" /\ procs' = "running"
       \/ procs = "unstarted" /\ Bug = "launch without a lease" /\ procs' = "running"
       \/ procs = "frozen" /\ Bug = "termination thaws the run" /\ view[term] # "current" /\ procs' = "running"
       \/ known # "current" /\ procs' = "dead"
    /\ UNCHANGED <<term, view, wait, rerun, net, left, known>>

(* The run is requeued, or the node is released, set DOWN or deleted.      *)
Commit(entitlement) ==
    /\ view[term] # "none"
    /\ view' = [t \in 1..MaxTerm |-> IF t >= term THEN entitlement ELSE view[t]]
    /\ UNCHANGED <<term, wait, rerun, net, left, known, procs>>

Close ==
    /\ view[term] = "none" /\ wait = 0 /\ rerun' = TRUE
    /\ UNCHANGED <<term, view, wait, net, left, known, procs>>

Elect ==
    /\ term < MaxTerm /\ term' = term + 1
    /\ wait' = IF Bug = "a new leader does not wait" THEN 0 ELSE FullWait
    /\ UNCHANGED <<view, rerun, net, left, known, procs>>

Next ==
    \/ Tick \/ Guard \/ Commit("ending") \/ Commit("none") \/ Close \/ Elect
    \/ \E i \in Slots : Send(i) \/ Confirm(i) \/ Answer(i) \/ Receive(i) \/ Lose(i)

Spec == Init /\ [][Next]_vars
LiveSpec == Spec /\ WF_vars(Tick) /\ WF_vars(Close)

-----------------------------------------------------------------------------
NeverTwoRuns == ~(rerun /\ procs = "running")

(* Holds even if the node is never heard from again. *)
RerunIsAllowed == view[term] = "none" ~> rerun
=============================================================================
