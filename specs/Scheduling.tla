----------------------------- MODULE Scheduling -----------------------------
(***************************************************************************)
(* Scheduling: a plan is computed on a snapshot and applied later.         *)
(*                                                                         *)
(* The scheduler (flurm/sched) plans on the published state and proposes   *)
(* the result as an ApplyPlan command. Meanwhile jobs end or are           *)
(* cancelled, nodes drain, and a deposed leader may have its own plan in   *)
(* flight. Applying a plan therefore revalidates each start and skips      *)
(* those that no longer fit.                                               *)
(*                                                                         *)
(* Plan is EASY backfill (reservation depth 1). Jobs are tested in queue   *)
(* order and start if they fit. The first blocked job gets a backfill      *)
(* reservation at the earliest time that the running jobs' time limits     *)
(* allow. Later jobs start only if they do not delay it.                   *)
(*                                                                         *)
(* A node may have an advance reservation of one time unit, which no job   *)
(* may overlap. An urgent job at the head of the queue preempts (requeues) *)
(* others until it fits. Both events invalidate all earlier plans          *)
(* (Cluster.terms_version).                                                *)
(*                                                                         *)
(* Time advances in the units of time limits. A plan is applied in the     *)
(* unit in which it was computed, because planning takes milliseconds and  *)
(* time limits are minutes.                                                *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC

CONSTANTS
    Nodes, Cpus,     \* Cpus is the number of CPUs per node
    Jobs,            \* names of Shapes
    MaxPlans,        \* maximum plans in flight
    MaxDrains,       \* maximum number of node drains
    Resubmit,        \* TRUE: finished jobs are resubmitted at the end of the queue
    Urgent,          \* jobs that preempt all others
    MaxReservations, \* maximum number of advance reservations
    Bug

NodeCount == Cardinality(Nodes)
Shapes ==   \* node count, CPUs per node, time limit
    [wide |-> [nodes |-> NodeCount, cpus |-> Cpus, limit |-> 1],
     half |-> [nodes |-> 1, cpus |-> Cpus, limit |-> 1],
     long |-> [nodes |-> 1, cpus |-> 1, limit |-> 2],
     other |-> [nodes |-> 1, cpus |-> 1, limit |-> 2],
     short |-> [nodes |-> 1, cpus |-> 1, limit |-> 1]]
MaxLimit == 2

VARIABLES
    queue,     \* pending jobs in priority order
    alloc,     \* running jobs -> CPUs on each node
    timeLeft,  \* running jobs -> time until their limits
    used,      \* Nodes -> allocated CPUs according to the node records
    drained,   \* nodes that accept no new jobs
    plans,     \* plans proposed and not yet applied
    starts,    \* Jobs -> number of starts of the current submission
    drains,
    reserved,  \* advance reservations: a node and the time until the reservation starts
    resvCount
vars == <<queue, alloc, timeLeft, used, drained, plans, starts, drains, reserved, resvCount>>

Running == DOMAIN alloc
Pending == {queue[i] : i \in 1..Len(queue)}
Zero == [n \in Nodes |-> 0]
Plus(a, b) == [n \in Nodes |-> a[n] + b[n]]
Minus(a, b) == [n \in Nodes |-> IF a[n] > b[n] THEN a[n] - b[n] ELSE 0]
Min(a, b) == [n \in Nodes |-> IF a[n] < b[n] THEN a[n] ELSE b[n]]
Fits(a, free) == \A n \in Nodes : a[n] <= free[n]
Without(f, x) == [y \in DOMAIN f \ {x} |-> f[y]]
Drop(s, x) == SelectSeq(s, LAMBDA y : y # x)
RECURSIVE Total(_, _)
Total(f, S) == IF S = {} THEN Zero
               ELSE LET x == CHOOSE x \in S : TRUE IN Plus(f[x], Total(f, S \ {x}))

Init ==
    /\ queue \in {q \in [1..Cardinality(Jobs) -> Jobs] : \A i, k \in DOMAIN q : q[i] = q[k] => i = k}
    /\ alloc = <<>> /\ timeLeft = <<>>
    /\ used = Zero
    /\ drained = {}
    /\ plans = <<>>
    /\ starts = [j \in Jobs |-> 0]
    /\ drains = 0
    /\ reserved = {} /\ resvCount = 0

-----------------------------------------------------------------------------
(* Planning scans the queue, tracking the free CPUs, the running jobs      *)
(* (including those that the plan starts) and any backfill reservation.    *)

Placements(j, free) ==
    {[n \in Nodes |-> IF n \in S THEN Shapes[j].cpus ELSE 0] :
        S \in {S \in SUBSET Nodes : Cardinality(S) = Shapes[j].nodes /\ \A n \in S : free[n] >= Shapes[j].cpus}}
Idle == [n \in Nodes |-> IF n \in drained THEN 0 ELSE Cpus]
FreeNow == Minus(Idle, used)
Released(runs, limits, time) == Total(runs, {j \in DOMAIN runs : limits[j] <= time})
FreeAt(free, runs, limits, time) == Min(Idle, Plus(free, Released(runs, limits, time)))
Unreserved(j, time, free) ==   \* excludes nodes where the job would overlap an advance reservation
    [n \in Nodes |-> IF \E r \in reserved : r.node = n /\ time <= r.at /\ r.at < time + Shapes[j].limit THEN 0 ELSE free[n]]

NoBackfill == [at |-> 99, spare |-> Zero]
Backfill(j, free, runs, limits) ==
    LET times == {t \in 0..MaxLimit : Placements(j, Unreserved(j, t, FreeAt(free, runs, limits, t))) # {}} IN
    IF times = {} \/ Bug = "no backfill reservation" THEN NoBackfill
    ELSE LET at == CHOOSE t \in times : \A u \in times : t <= u
             freeAt == FreeAt(free, runs, limits, at)
         IN [at |-> at, spare |-> Minus(freeAt, CHOOSE a \in Placements(j, Unreserved(j, at, freeAt)) : TRUE)]

RECURSIVE Scan(_, _, _, _, _)
Scan(rest, free, runs, limits, backfill) ==
    IF rest = <<>> THEN <<>>
    ELSE LET j == Head(rest)
             usable == IF Shapes[j].limit > backfill.at THEN Min(free, backfill.spare) ELSE free
             placements == Placements(j, Unreserved(j, 0, usable))
         IN IF placements # {}
            THEN LET a == CHOOSE a \in placements : TRUE
                     after == IF Shapes[j].limit > backfill.at
                              THEN [backfill EXCEPT !.spare = Minus(@, a)] ELSE backfill
                 IN <<[job |-> j, cpusOn |-> a]>> \o
                    Scan(Tail(rest), Minus(free, a), (j :> a) @@ runs, (j :> Shapes[j].limit) @@ limits, after)
            ELSE Scan(Tail(rest), free, runs, limits,
                      IF backfill = NoBackfill THEN Backfill(j, free, runs, limits) ELSE backfill)

Victims(j) ==   \* a smallest set of jobs to preempt so that j fits
    LET enough == {S \in SUBSET (Running \ Urgent) :
                      Placements(j, Unreserved(j, 0, Min(Idle, Plus(FreeNow, Total(alloc, S))))) # {}}
    IN IF j \notin Urgent \/ enough = {} THEN {}
       ELSE CHOOSE S \in enough : \A T \in enough : Cardinality(S) <= Cardinality(T)

Plan ==
    LET victims == Victims(Head(queue)) IN
    [starts |-> IF victims = {} THEN Scan(queue, FreeNow, alloc, timeLeft, NoBackfill) ELSE <<>>,
     victims |-> victims, preemptors |-> IF victims = {} THEN {} ELSE {Head(queue)}]
Invalidated(pending) ==
    IF Bug = "stale plan ignores a new reservation" THEN pending
    ELSE [i \in DOMAIN pending |-> [starts |-> <<>>, victims |-> {}, preemptors |-> {}]]

MakePlan ==
    /\ Len(plans) < MaxPlans
    /\ queue # <<>>
    /\ Plan.starts # <<>> \/ Plan.victims # {}
    /\ plans' = Append(plans, Plan)
    /\ UNCHANGED <<queue, alloc, timeLeft, used, drained, starts, drains, reserved, resvCount>>

-----------------------------------------------------------------------------
(* ApplyPlan: revalidate and apply each start in order. *)

StillFree(cpusOn, taken) ==
    \/ \A n \in Nodes : cpusOn[n] > 0 => n \notin drained /\ taken[n] + cpusOn[n] <= Cpus
    \/ Bug = "plan applied without revalidation"
Startable(start, state) ==
    /\ start.job \in {state.queue[i] : i \in 1..Len(state.queue)} \/ Bug = "a running job is started again"
    /\ StillFree(start.cpusOn, state.used)

RECURSIVE Applied(_, _)
Applied(todo, state) ==
    IF todo = <<>> THEN state
    ELSE LET s == Head(todo) IN
         Applied(Tail(todo),
                 IF ~Startable(s, state) THEN state
                 ELSE [queue |-> Drop(state.queue, s.job),
                       alloc |-> (s.job :> s.cpusOn) @@ state.alloc,
                       timeLeft |-> (s.job :> Shapes[s.job].limit) @@ state.timeLeft,
                       used |-> Plus(state.used, s.cpusOn),
                       starts |-> [state.starts EXCEPT ![s.job] = @ + 1]])

RECURSIVE Requeued(_, _)
Requeued(victims, state) ==
    IF victims = {} THEN state
    ELSE LET j == CHOOSE j \in victims : TRUE IN
         Requeued(victims \ {j},
                  [queue |-> Append(state.queue, j), alloc |-> Without(state.alloc, j), timeLeft |-> Without(state.timeLeft, j),
                   used |-> Minus(state.used, state.alloc[j]), starts |-> [state.starts EXCEPT ![j] = 0]])

ApplyPlan ==
    /\ plans # <<>>
    /\ LET plan == Head(plans)
           victims == IF plan.preemptors \subseteq Pending \/ Bug = "preempt for a job no longer pending" THEN plan.victims \cap Running ELSE {}
           now == [queue |-> queue, alloc |-> alloc, timeLeft |-> timeLeft, used |-> used, starts |-> starts]
           state == Applied(plan.starts, Requeued(victims, now)) IN
        /\ queue' = state.queue /\ alloc' = state.alloc /\ timeLeft' = state.timeLeft
        /\ used' = state.used /\ starts' = state.starts
    /\ plans' = IF Head(plans).victims = {} THEN Tail(plans) ELSE Invalidated(Tail(plans))
    /\ UNCHANGED <<drained, drains, reserved, resvCount>>

-----------------------------------------------------------------------------
(* The environment: time passes, and jobs end by their time limit. *)

End(j) ==
    /\ j \in Running
    /\ used' = Minus(used, alloc[j])
    /\ alloc' = Without(alloc, j)
    /\ timeLeft' = Without(timeLeft, j)
    /\ UNCHANGED <<queue, drained, plans, starts, drains, reserved, resvCount>>
EndAtLimit == \E j \in Running : timeLeft[j] = 0 /\ End(j)

Cancel(j) ==
    /\ j \in Pending
    /\ queue' = Drop(queue, j)
    /\ UNCHANGED <<alloc, timeLeft, used, drained, plans, starts, drains, reserved, resvCount>>

Planned(j) == \E i \in 1..Len(plans) : \E k \in 1..Len(plans[i].starts) : plans[i].starts[k].job = j
Submit(j) ==   \* resubmit a finished job as a new one of the same shape
    /\ Resubmit
    /\ j \notin Pending \cup Running /\ ~Planned(j)
    /\ queue' = Append(queue, j)
    /\ starts' = [starts EXCEPT ![j] = 0]
    /\ UNCHANGED <<alloc, timeLeft, used, drained, plans, drains, reserved, resvCount>>

Tick ==
    /\ (Running # {} \/ reserved # {}) /\ plans = <<>>
    /\ \A j \in Running : timeLeft[j] > 0
    /\ timeLeft' = [j \in Running |-> timeLeft[j] - 1]
    /\ reserved' = {[r EXCEPT !.at = @ - 1] : r \in {r \in reserved : r.at > 0}}
    /\ UNCHANGED <<queue, alloc, used, drained, plans, starts, drains, resvCount>>

IsClear(r) == \A j \in Running : alloc[j][r.node] > 0 => timeLeft[j] <= r.at
Reserve(r) ==   \* a reservation must not overlap a running job
    /\ resvCount < MaxReservations /\ IsClear(r)
    /\ reserved' = reserved \cup {r} /\ resvCount' = resvCount + 1
    /\ plans' = Invalidated(plans)
    /\ UNCHANGED <<queue, alloc, timeLeft, used, drained, starts, drains>>

Drain(n) ==
    /\ n \notin drained /\ drains < MaxDrains
    /\ drained' = drained \cup {n} /\ drains' = drains + 1
    /\ UNCHANGED <<queue, alloc, timeLeft, used, plans, starts, reserved, resvCount>>
Resume(n) ==
    /\ n \in drained
    /\ drained' = drained \ {n}
    /\ UNCHANGED <<queue, alloc, timeLeft, used, plans, starts, drains, reserved, resvCount>>

Next ==
    \/ MakePlan \/ ApplyPlan \/ Tick
    \/ \E j \in Jobs : End(j) \/ Cancel(j) \/ Submit(j)
    \/ \E n \in Nodes : Drain(n) \/ Resume(n)
    \/ \E r \in [node : Nodes, at : 0..1] : Reserve(r)
Spec == Init /\ [][Next]_vars
LiveSpec ==
    /\ Spec
    /\ WF_vars(MakePlan) /\ WF_vars(ApplyPlan) /\ WF_vars(EndAtLimit) /\ SF_vars(Tick)
    /\ \A n \in Nodes : WF_vars(Resume(n))

-----------------------------------------------------------------------------
TypeOK ==
    /\ Pending \cap Running = {} \/ Bug = "a running job is started again"
    /\ DOMAIN timeLeft = Running
    /\ Len(plans) <= MaxPlans

NeverOverAllocated ==
    /\ Fits(used, [n \in Nodes |-> Cpus])
    /\ Fits(Total(alloc, Running), [n \in Nodes |-> Cpus])
UsageMatchesAllocations == used = Total(alloc, Running)
NeverStartedTwice == \A j \in Jobs : starts[j] <= 1
(* Nothing starts on a node that was drained.                              *)
NoStartOnDrainedNode ==
    [][\A j \in DOMAIN alloc' \ Running : \A n \in Nodes : alloc'[j][n] > 0 => n \notin drained]_vars
NoJobOverlapsReservation == \A r \in reserved : IsClear(r)
(* Only non-urgent jobs are preempted, and only for a pending urgent job. *)
NoUnnecessaryPreemption == [][\A j \in Running \cap Pending' : j \notin Urgent /\ Urgent \cap Pending' # {}]_vars

(* No job stays pending forever, however many others are submitted. *)
NoStarvation == \A j \in Jobs : j \in Pending ~> j \notin Pending
=============================================================================
