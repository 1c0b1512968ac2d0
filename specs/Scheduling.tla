----------------------------- MODULE Scheduling -----------------------------
(***************************************************************************)
(* What starts when: planning on a snapshot, applying later.               *)
(*                                                                         *)
(* The scheduler plans on the state as it was published (flurm/sched), and *)
(* its plan travels through the log as ApplyPlan.  Meanwhile jobs end,     *)
(* others are cancelled, nodes drain, and a leader that was replaced may   *)
(* have a plan of its own under way.  So whoever applies a plan looks      *)
(* again (flurm.core.select.placement.check_still_free), and a start that no      *)
(* longer fits is left out.                                                *)
(*                                                                         *)
(* Plan is EASY backfill (flurm.sched.plan with depth 1): jobs in order;   *)
(* who fits starts; the first who does not is promised the earliest place  *)
(* that the time limits of what runs allow; who comes later starts only    *)
(* where that does not move the promise.                                   *)
(*                                                                         *)
(* A node may be reserved for one unit of time: no job reaches into that.  *)
(* An urgent job at the head of the queue has others requeued until it     *)
(* fits.  Either changes the terms, and a plan of older terms is dropped   *)
(* (Cluster.terms_version).                                                *)
(*                                                                         *)
(* Time passes in units of a time limit.  A plan is applied within the     *)
(* unit in which it was made: milliseconds against minutes.                *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC

CONSTANTS
    Nodes, Cpus,     \* so many CPUs on each node
    Jobs,            \* names of Shapes
    MaxPlans,        \* plans under way at once
    MaxDrains,       \* how often an administrator drains a node
    Again,           \* TRUE: jobs that are over come back as new ones at the end of the queue
    Urgent,          \* jobs that preempt all others
    MaxBookings,     \* how often a node is reserved
    Bug

Everything == Cardinality(Nodes)
Shapes ==   \* how many nodes, CPUs on each, time limit
    [wide |-> [nodes |-> Everything, cpus |-> Cpus, limit |-> 1],
     half |-> [nodes |-> 1, cpus |-> Cpus, limit |-> 1],
     long |-> [nodes |-> 1, cpus |-> 1, limit |-> 2],
     other |-> [nodes |-> 1, cpus |-> 1, limit |-> 2],
     short |-> [nodes |-> 1, cpus |-> 1, limit |-> 1]]
MaxLimit == 2

VARIABLES
    queue,    \* pending jobs, the first to start first
    alloc,    \* running jobs -> CPUs on each node
    left,     \* running jobs -> time until their limits
    used,     \* Nodes -> CPUs handed out, as the nodes' records have it
    drained,  \* nodes that get no further job
    plans,    \* plans proposed and not yet applied
    starts,   \* Jobs -> how often the present submission was started
    drains,
    booked,   \* reservations: a node, and the time until it is theirs
    bookings
vars == <<queue, alloc, left, used, drained, plans, starts, drains, booked, bookings>>

Running == DOMAIN alloc
Pending == {queue[i] : i \in 1..Len(queue)}
Nothing == [n \in Nodes |-> 0]
Plus(a, b) == [n \in Nodes |-> a[n] + b[n]]
Less(a, b) == [n \in Nodes |-> IF a[n] > b[n] THEN a[n] - b[n] ELSE 0]
Least(a, b) == [n \in Nodes |-> IF a[n] < b[n] THEN a[n] ELSE b[n]]
Fits(a, free) == \A n \in Nodes : a[n] <= free[n]
Without(f, x) == [y \in DOMAIN f \ {x} |-> f[y]]
Drop(s, x) == SelectSeq(s, LAMBDA y : y # x)
RECURSIVE Total(_, _)
Total(f, S) == IF S = {} THEN Nothing
               ELSE LET x == CHOOSE x \in S : TRUE IN Plus(f[x], Total(f, S \ {x}))

Init ==
    /\ queue \in {q \in [1..Cardinality(Jobs) -> Jobs] : \A i, k \in DOMAIN q : q[i] = q[k] => i = k}
    /\ alloc = <<>> /\ left = <<>>
    /\ used = Nothing
    /\ drained = {}
    /\ plans = <<>>
    /\ starts = [j \in Jobs |-> 0]
    /\ drains = 0
    /\ booked = {} /\ bookings = 0

-----------------------------------------------------------------------------
(* The plan: a walk over the queue with what is free now, what runs (with  *)
(* what the plan itself starts) and the promise, if there is one.          *)

Places(j, free) ==
    {[n \in Nodes |-> IF n \in S THEN Shapes[j].cpus ELSE 0] :
        S \in {S \in SUBSET Nodes : Cardinality(S) = Shapes[j].nodes /\ \A n \in S : free[n] >= Shapes[j].cpus}}
Idle == [n \in Nodes |-> IF n \in drained THEN 0 ELSE Cpus]
FreeNow == Less(Idle, used)
Back(runs, limits, time) == Total(runs, {j \in DOMAIN runs : limits[j] <= time})
FreeThen(free, runs, limits, time) == Least(Idle, Plus(free, Back(runs, limits, time)))
Fenced(j, time, free) ==   \* flurm.sched.reservations.Fence
    [n \in Nodes |-> IF \E r \in booked : r.node = n /\ time <= r.at /\ r.at < time + Shapes[j].limit THEN 0 ELSE free[n]]

NoPromise == [at |-> 99, spare |-> Nothing]
Promise(j, free, runs, limits) ==
    LET times == {t \in 0..MaxLimit : Places(j, Fenced(j, t, FreeThen(free, runs, limits, t))) # {}} IN
    IF times = {} \/ Bug = "no backfill reservation" THEN NoPromise
    ELSE LET at == CHOOSE t \in times : \A u \in times : t <= u
             then == FreeThen(free, runs, limits, at)
         IN [at |-> at, spare |-> Less(then, CHOOSE a \in Places(j, Fenced(j, at, then)) : TRUE)]

RECURSIVE Walk(_, _, _, _, _)
Walk(rest, free, runs, limits, promise) ==
    IF rest = <<>> THEN <<>>
    ELSE LET j == Head(rest)
             mine == IF Shapes[j].limit > promise.at THEN Least(free, promise.spare) ELSE free
             places == Places(j, Fenced(j, 0, mine))
         IN IF places # {}
            THEN LET a == CHOOSE a \in places : TRUE
                     after == IF Shapes[j].limit > promise.at
                              THEN [promise EXCEPT !.spare = Less(@, a)] ELSE promise
                 IN <<[job |-> j, place |-> a]>> \o
                    Walk(Tail(rest), Less(free, a), (j :> a) @@ runs, (j :> Shapes[j].limit) @@ limits, after)
            ELSE Walk(Tail(rest), free, runs, limits,
                      IF promise = NoPromise THEN Promise(j, free, runs, limits) ELSE promise)

Victims(j) ==   \* flurm.sched.preemption: none that it could do without
    LET enough == {S \in SUBSET (Running \ Urgent) :
                      Places(j, Fenced(j, 0, Least(Idle, Plus(FreeNow, Total(alloc, S))))) # {}}
    IN IF j \notin Urgent \/ enough = {} THEN {}
       ELSE CHOOSE S \in enough : \A T \in enough : Cardinality(S) <= Cardinality(T)

Plan ==
    LET victims == Victims(Head(queue)) IN
    [starts |-> IF victims = {} THEN Walk(queue, FreeNow, alloc, left, NoPromise) ELSE <<>>,
     victims |-> victims, heirs |-> IF victims = {} THEN {} ELSE {Head(queue)}]
Dropped(some) ==
    IF Bug = "stale plan ignores a new reservation" THEN some
    ELSE [i \in DOMAIN some |-> [starts |-> <<>>, victims |-> {}, heirs |-> {}]]

MakePlan ==
    /\ Len(plans) < MaxPlans
    /\ queue # <<>>
    /\ Plan.starts # <<>> \/ Plan.victims # {}
    /\ plans' = Append(plans, Plan)
    /\ UNCHANGED <<queue, alloc, left, used, drained, starts, drains, booked, bookings>>

-----------------------------------------------------------------------------
(* ApplyPlan: start after start, each looked at again (plans.carry_out,    *)
(* placement.check_still_free).                                            *)

StillFree(place, taken) ==
    \/ \A n \in Nodes : place[n] > 0 => n \notin drained /\ taken[n] + place[n] <= Cpus
    \/ Bug = "plan applied without revalidation"
Startable(start, world) ==
    /\ start.job \in {world.queue[i] : i \in 1..Len(world.queue)} \/ Bug = "a running job is started again"
    /\ StillFree(start.place, world.used)

RECURSIVE Applied(_, _)
Applied(todo, world) ==
    IF todo = <<>> THEN world
    ELSE LET s == Head(todo) IN
         Applied(Tail(todo),
                 IF ~Startable(s, world) THEN world
                 ELSE [queue |-> Drop(world.queue, s.job),
                       alloc |-> (s.job :> s.place) @@ world.alloc,
                       left |-> (s.job :> Shapes[s.job].limit) @@ world.left,
                       used |-> Plus(world.used, s.place),
                       starts |-> [world.starts EXCEPT ![s.job] = @ + 1]])

RECURSIVE Requeued(_, _)
Requeued(victims, world) ==
    IF victims = {} THEN world
    ELSE LET j == CHOOSE j \in victims : TRUE IN
         Requeued(victims \ {j},
                  [queue |-> Append(world.queue, j), alloc |-> Without(world.alloc, j), left |-> Without(world.left, j),
                   used |-> Less(world.used, world.alloc[j]), starts |-> [world.starts EXCEPT ![j] = 0]])

ApplyPlan ==
    /\ plans # <<>>
    /\ LET plan == Head(plans)
           victims == IF plan.heirs \subseteq Pending \/ Bug = "preempt for a job no longer pending" THEN plan.victims \cap Running ELSE {}
           now == [queue |-> queue, alloc |-> alloc, left |-> left, used |-> used, starts |-> starts]
           world == Applied(plan.starts, Requeued(victims, now)) IN
        /\ queue' = world.queue /\ alloc' = world.alloc /\ left' = world.left
        /\ used' = world.used /\ starts' = world.starts
    /\ plans' = IF Head(plans).victims = {} THEN Tail(plans) ELSE Dropped(Tail(plans))
    /\ UNCHANGED <<drained, drains, booked, bookings>>

-----------------------------------------------------------------------------
(* The world: jobs end, at their limit at the latest; time passes.          *)

End(j) ==
    /\ j \in Running
    /\ used' = Less(used, alloc[j])
    /\ alloc' = Without(alloc, j)
    /\ left' = Without(left, j)
    /\ UNCHANGED <<queue, drained, plans, starts, drains, booked, bookings>>
EndAtLimit == \E j \in Running : left[j] = 0 /\ End(j)

Cancel(j) ==
    /\ j \in Pending
    /\ queue' = Drop(queue, j)
    /\ UNCHANGED <<alloc, left, used, drained, plans, starts, drains, booked, bookings>>

Planned(j) == \E i \in 1..Len(plans) : \E k \in 1..Len(plans[i].starts) : plans[i].starts[k].job = j
Submit(j) ==   \* a new job with the shape of one that is over
    /\ Again
    /\ j \notin Pending \cup Running /\ ~Planned(j)
    /\ queue' = Append(queue, j)
    /\ starts' = [starts EXCEPT ![j] = 0]
    /\ UNCHANGED <<alloc, left, used, drained, plans, drains, booked, bookings>>

Tick ==
    /\ (Running # {} \/ booked # {}) /\ plans = <<>>
    /\ \A j \in Running : left[j] > 0
    /\ left' = [j \in Running |-> left[j] - 1]
    /\ booked' = {[r EXCEPT !.at = @ - 1] : r \in {r \in booked : r.at > 0}}
    /\ UNCHANGED <<queue, alloc, used, drained, plans, starts, drains, bookings>>

IsClear(r) == \A j \in Running : alloc[j][r.node] > 0 => left[j] <= r.at
Reserve(r) ==   \* flurm.core.reservations.selection.clash
    /\ bookings < MaxBookings /\ IsClear(r)
    /\ booked' = booked \cup {r} /\ bookings' = bookings + 1
    /\ plans' = Dropped(plans)
    /\ UNCHANGED <<queue, alloc, left, used, drained, starts, drains>>

Drain(n) ==
    /\ n \notin drained /\ drains < MaxDrains
    /\ drained' = drained \cup {n} /\ drains' = drains + 1
    /\ UNCHANGED <<queue, alloc, left, used, plans, starts, booked, bookings>>
Resume(n) ==
    /\ n \in drained
    /\ drained' = drained \ {n}
    /\ UNCHANGED <<queue, alloc, left, used, plans, starts, drains, booked, bookings>>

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
    /\ DOMAIN left = Running
    /\ Len(plans) <= MaxPlans

NeverOverAllocated ==
    /\ Fits(used, [n \in Nodes |-> Cpus])
    /\ Fits(Total(alloc, Running), [n \in Nodes |-> Cpus])
UsedIsWhatRuns == used = Total(alloc, Running)
NeverStartedTwice == \A j \in Jobs : starts[j] <= 1
(* Nothing starts on a node that was drained.                              *)
NothingNewOnDrained ==
    [][\A j \in DOMAIN alloc' \ Running : \A n \in Nodes : alloc'[j][n] > 0 => n \notin drained]_vars
ReservationsHold == \A r \in booked : IsClear(r)
(* Only who is not urgent gives way, and only while an urgent job waits.   *)
NobodyGivesWayInVain == [][\A j \in Running \cap Pending' : j \notin Urgent /\ Urgent \cap Pending' # {}]_vars

(* Nobody waits for ever, however many others come.                        *)
NobodyStarves == \A j \in Jobs : j \in Pending ~> j \notin Pending
=============================================================================
