-------------------------------- MODULE Raft --------------------------------
(***************************************************************************)
(* Consensus between controllers as implemented in flurm/raft: Raft with   *)
(* pre-vote, leadership transfer, joint consensus and asynchronous disk    *)
(* writes.                                                                 *)
(*                                                                         *)
(* The network abstraction keeps the model small. Messages may be lost,    *)
(* delayed, duplicated and reordered, so only the set of messages ever     *)
(* sent matters. Four monotonic variables record it: vote requests,        *)
(* granted votes, the log and commit index of each term's leader (an       *)
(* AppendEntries is any part of that log), and each member's               *)
(* acknowledgements to that leader. Receiving a message is an action that  *)
(* reads these variables, at any later time or never.                      *)
(*                                                                         *)
(* A member has volatile state (term, vote, log) and durable state (dterm, *)
(* dvote, dlog). Sync persists the volatile state and only then sends the  *)
(* member's vote request, vote or acknowledgement. A crash restores the    *)
(* durable state. Only members in Lossy crash with unwritten state. For    *)
(* the others, a slow disk is equivalent to a delayed message and a crash  *)
(* to message loss, so their actions include Sync and they need not crash. *)
(*                                                                         *)
(* The modules that implement the actions:                                 *)
(*   election: RequestPreVote, GrantPreVote, Campaign, HandleRequestVote   *)
(*   replication, quorum: BecomeLeader, Propose, AdvanceCommit             *)
(*   following: HandleAppendEntries, LearnCommit                           *)
(*   membership: ChangeMembership, LeaveJoint, StepDown                    *)
(*   joining: Wipe, Probe, CatchUp, Rejoin                                 *)
(*   joining, storage/lost_tail: DamageTail, VoteAfterDamage               *)
(*   rollback: RollBack                                                    *)
(*   transfer: Transfer                                                    *)
(*                                                                         *)
(* Bug is "" or the name of a bug to inject; specs/models.py lists them.   *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets, TLC

CONSTANTS
    Members,      \* all potential members of the cluster
    Voters,       \* the initial voters
    Targets,      \* voter sets that an administrator may request
    MaxTerm, MaxLog, MaxCrashes,
    Lossy,        \* members that may crash and lose unwritten state
    Wipeable,     \* members that may lose synced data; this counts as a crash
    Damage,       \* how: "wipe" (everything), "tail" (the last entry) or "rollback" (any log suffix, unnoticed)
    Appliers,     \* followers whose commit index is modelled; it affects no decision, so one is enough
    PreVote,      \* TRUE: model pre-votes and transfers; FALSE: any member may campaign at any time (more general)
    OldTerms,     \* TRUE: start after two former leaders, each with an unreplicated entry
    Isolated,     \* members that are partitioned from all others
    StableElections, \* TRUE: elections do not collide and crashes stop, as liveness assumes
    Bug

VARIABLES
    role, term, vote, log, commit,  \* volatile state of each member
    dterm, dvote, dlog,             \* durable state of each member
    pre,                            \* the pre-votes that each member has received
    requests, grants, led, acks,    \* all messages ever sent
    transfers,                      \* leadership transfers: <<term, target>>
    crashes,
    joining                         \* recovery progress of a member that lost its disk

memory == <<role, term, vote, log, commit>>
disk == <<dterm, dvote, dlog>>
sent == <<requests, grants, led, acks, transfers>>
vars == <<memory, disk, pre, sent, crashes, joining>>

Terms == 1..MaxTerm
Nil == "nobody"
Special == {Voters, Lossy, Wipeable, Appliers, Isolated} \cup Targets
Symmetry == {p \in Permutations(Members) : \A S \in Special : {p[m] : m \in S} = S}

Noop(t) == [term |-> t, value |-> <<>>]
Command(t) == [term |-> t, value |-> <<"command">>]
Change(t, new, old) == [term |-> t, value |-> <<new, old>>]

Min(a, b) == IF a < b THEN a ELSE b
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
LastTerm(l) == IF l = <<>> THEN 0 ELSE l[Len(l)].term
Prefix(l, n) == SubSeq(l, 1, n)
MatchLen(a, b) ==   \* length of the common prefix of two logs
    LET limit == Min(Len(a), Len(b)) IN
    CHOOSE n \in 0..limit : (\A i \in 1..n : a[i] = b[i]) /\ (n = limit \/ a[n + 1] # b[n + 1])
Reachable(m) == m \notin Isolated

(* The latest configuration in the log applies, committed or not. *)
Changes(l) == {i \in 1..Len(l) : Len(l[i].value) = 2}
LastChange(l) == IF Changes(l) = {} THEN 0 ELSE Max(Changes(l))
Config(l) == IF LastChange(l) = 0 THEN [voters |-> Voters, outgoing |-> {}]
             ELSE [voters |-> l[LastChange(l)].value[1], outgoing |-> l[LastChange(l)].value[2]]
Majority(S, voters) == 2 * Cardinality(S \cap voters) > Cardinality(voters)
IsQuorum(S, config) ==
    /\ Majority(S, config.voters)
    /\ config.outgoing = {} \/ Majority(S, config.outgoing) \/ Bug = "joint consensus ignores the old voters"
AllVoters(config) == config.voters \cup config.outgoing

UpToDate(lastTerm, lastIndex, l) ==
    \/ lastTerm > LastTerm(l)
    \/ lastTerm = LastTerm(l) /\ lastIndex >= Len(l)
    \/ Bug = "shorter log wins"

NotLed == [by |-> Nil, elections |-> 0, log |-> <<>>, commit |-> 0]
NotJoining == [active |-> FALSE, replied |-> {}, term |-> 0, index |-> 0, lostTerm |-> 0, lostIndex |-> 0]
StartsJoining == [NotJoining EXCEPT !.active = TRUE]

Empty ==
    /\ log = [m \in Members |-> <<>>]
    /\ term = [m \in Members |-> 0]
    /\ vote = [m \in Members |-> Nil]
    /\ requests = {} /\ grants = {}
    /\ led = [t \in Terms |-> NotLed]
    /\ acks = [t \in Terms |-> [m \in Members |-> 0]]

(* Member a led term 1, then b led term 2 without a's vote. This is figure *)
(* 8 of the Raft paper after four steps.                                   *)
AfterTwoLeaders(a, b) ==
    LET leader == <<a, b>>
        voters == <<Members \ {b}, Members \ {a}>>
    IN /\ log = [m \in Members |-> IF m = a THEN <<Noop(1)>> ELSE IF m = b THEN <<Noop(2)>> ELSE <<>>]
       /\ term = [m \in Members |-> IF m = a THEN 1 ELSE 2]
       /\ vote = [m \in Members |-> IF m = a THEN a ELSE b]
       /\ requests = {[term |-> t, from |-> leader[t], lastTerm |-> 0, lastIndex |-> 0] : t \in 1..2}
       /\ grants = UNION {{[term |-> t, from |-> m, to |-> leader[t]] : m \in voters[t]} : t \in 1..2}
       /\ led = [t \in Terms |-> IF t > 2 THEN NotLed
                                ELSE [by |-> leader[t], elections |-> 1, log |-> <<Noop(t)>>, commit |-> 0]]
       /\ acks = [t \in Terms |-> [m \in Members |-> IF t <= 2 /\ leader[t] = m THEN 1 ELSE 0]]

Init ==
    /\ IF OldTerms THEN \E a, b \in Members : a # b /\ AfterTwoLeaders(a, b) ELSE Empty
    /\ role = [m \in Members |-> "follower"]
    /\ commit = [m \in Members |-> 0]
    /\ dterm = term /\ dvote = vote /\ dlog = log
    /\ pre = [m \in Members |-> {}]
    /\ transfers = {}
    /\ crashes = 0
    /\ joining = [m \in Members |-> NotJoining]

-----------------------------------------------------------------------------
(* Disk writes and the messages sent after them. These operators refer to  *)
(* the next state, so that actions of non-lossy members can include them.  *)

SentRequest(m) ==
    IF role'[m] = "candidate" /\ (m \notin Lossy \/ dterm'[m] = term'[m] \/ Bug = "request votes before the term is durable")
    THEN {[term |-> term'[m], from |-> m, lastTerm |-> LastTerm(log'[m]), lastIndex |-> Len(log'[m])]} ELSE {}
SentGrant(m) == IF vote'[m] # Nil THEN {[term |-> term'[m], from |-> m, to |-> vote'[m]]} ELSE {}
MatchIndex(m) ==   \* how many entries match the log of the current term's leader
    IF term'[m] # 0 /\ role'[m] \in {"follower", "leader"} THEN MatchLen(log'[m], led'[term'[m]].log) ELSE 0
SentAck(m) == IF MatchIndex(m) = 0 THEN acks ELSE [acks EXCEPT ![term'[m]][m] = IF MatchIndex(m) > @ THEN MatchIndex(m) ELSE @]

Persist(m) ==
    /\ dterm' = [dterm EXCEPT ![m] = term'[m]]
    /\ dvote' = [dvote EXCEPT ![m] = vote'[m]]
    /\ dlog' = [dlog EXCEPT ![m] = log'[m]]
    /\ requests' = requests \cup SentRequest(m)
    /\ grants' = grants \cup SentGrant(m)
    /\ acks' = SentAck(m)

FinishStep(m) ==   \* concludes every action that changes volatile state
    IF m \in Lossy
    THEN /\ UNCHANGED disk
         /\ requests' = IF Bug = "request votes before the term is durable" THEN requests \cup SentRequest(m) ELSE requests
         /\ grants' = IF Bug = "vote before durable" THEN grants \cup SentGrant(m) ELSE grants
         /\ acks' = IF Bug = "acknowledge before durable" THEN SentAck(m) ELSE acks
    ELSE Persist(m)

(* The disk write completes: all of the member's state is durable. *)
Sync(m) ==
    /\ m \in Lossy
    /\ UNCHANGED <<memory, pre, led, transfers, crashes>>
    /\ Persist(m)
    /\ <<disk, requests, grants, acks>>' # <<disk, requests, grants, acks>>

-----------------------------------------------------------------------------
(* Elections                                                               *)

IsVoter(m) == m \in AllVoters(Config(log[m]))

(* After the election timeout, start a pre-vote. The term is unchanged. *)
RequestPreVote(m) ==
    /\ PreVote
    /\ role[m] \in {"follower", "candidate"}
    /\ term[m] < MaxTerm
    /\ IsVoter(m)
    /\ role' = [role EXCEPT ![m] = "precandidate"]
    /\ pre' = [pre EXCEPT ![m] = {m}]
    /\ UNCHANGED <<term, vote, log, commit, disk, sent, crashes>>

(* Granting a pre-vote does not change the granting member's state. *)
GrantPreVote(m, other) ==
    /\ role[m] = "precandidate"
    /\ other \notin pre[m] /\ ~joining[other].active
    /\ Reachable(m) /\ Reachable(other)
    /\ term[other] <= term[m] + 1
    /\ UpToDate(LastTerm(log[m]), Len(log[m]), log[other])
    /\ pre' = [pre EXCEPT ![m] = @ \cup {other}]
    /\ UNCHANGED <<memory, disk, sent, crashes>>

(* With StableElections, no member campaigns while another leads or can still win. *)
CanWin(m) == IsQuorum({v \in Members : term[v] < term[m] \/ (term[v] = term[m] /\ vote[v] \in {m, Nil})}, Config(log[m]))
Busy(m) ==
    \/ role[m] = "leader" /\ \A v \in Members : term[v] <= term[m]
    \/ role[m] = "candidate" /\ CanWin(m)
Quiet == \A m \in Members : ~Busy(m)
Supporters(m) == {v \in Members : Reachable(v) /\ term[v] <= term[m] + 1
                                  /\ UpToDate(LastTerm(log[m]), Len(log[m]), log[v])}

MayCampaign(m) ==
    \/ StableElections /\ Quiet /\ IsQuorum(Supporters(m), Config(log[m]))
    \/ ~StableElections /\ ~PreVote /\ role[m] # "leader"
    \/ ~StableElections /\ PreVote /\ role[m] = "precandidate" /\ IsQuorum(pre[m], Config(log[m]))
    \/ ~StableElections /\ PreVote /\ role[m] = "follower" /\ <<term[m], m>> \in transfers
    \/ Bug = "no pre-vote" /\ role[m] # "leader"

(* Start an election: increment the term and vote for self. The vote       *)
(* requests are sent once that is durable.                                 *)
Campaign(m) ==
    /\ term[m] < MaxTerm
    /\ IsVoter(m)
    /\ MayCampaign(m)
    /\ role' = [role EXCEPT ![m] = "candidate"]
    /\ term' = [term EXCEPT ![m] = @ + 1]
    /\ vote' = [vote EXCEPT ![m] = m]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ UNCHANGED <<log, commit, led, transfers, crashes>>
    /\ FinishStep(m)

(* Grant a vote in memory. Sync sends the reply. *)
HandleRequestVote(m, request) ==
    /\ request.from # m
    /\ Reachable(m) /\ Reachable(request.from)
    /\ request.term >= term[m]
    /\ \/ request.term > term[m]
       \/ vote[m] = Nil /\ role[m] \in {"follower", "precandidate"}
       \/ Bug = "vote twice"
    /\ UpToDate(request.lastTerm, request.lastIndex, log[m])
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ term' = [term EXCEPT ![m] = request.term]
    /\ vote' = [vote EXCEPT ![m] = request.from]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ UNCHANGED <<log, commit, led, transfers, crashes>>
    /\ FinishStep(m)

(* Any message with a higher term makes the receiver a follower. *)
LearnTerm(m, other) ==
    /\ Reachable(m) /\ Reachable(other)
    /\ term[other] > term[m]
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ term' = [term EXCEPT ![m] = term[other]]
    /\ vote' = [vote EXCEPT ![m] = Nil]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ UNCHANGED <<log, commit, led, transfers, crashes>>
    /\ FinishStep(m)

VotesFor(m) == {g.from : g \in {g \in grants : g.term = term[m] /\ g.to = m}}

(* A new leader starts its term with a no-op entry. *)
BecomeLeader(m) ==
    LET newLog == Append(log[m], Noop(term[m])) IN
    /\ role[m] = "candidate"
    /\ Len(log[m]) < MaxLog
    /\ IsQuorum(VotesFor(m), Config(log[m]))
    /\ role' = [role EXCEPT ![m] = "leader"]
    /\ log' = [log EXCEPT ![m] = newLog]
    /\ led' = [led EXCEPT ![term[m]] = [by |-> m, elections |-> @.elections + 1, log |-> newLog, commit |-> 0]]
    /\ UNCHANGED <<term, vote, commit, pre, transfers, crashes>>
    /\ FinishStep(m)

-----------------------------------------------------------------------------
Crash(m) ==
    /\ m \in Lossy
    /\ crashes < MaxCrashes
    /\ crashes' = crashes + 1
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ term' = [term EXCEPT ![m] = dterm[m]]
    /\ vote' = [vote EXCEPT ![m] = dvote[m]]
    /\ log' = [log EXCEPT ![m] = dlog[m]]
    /\ commit' = [commit EXCEPT ![m] = 0]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ joining' = [joining EXCEPT ![m] = [@ EXCEPT !.replied = {}, !.term = 0, !.index = 0]]
    /\ UNCHANGED <<disk, sent>>

-----------------------------------------------------------------------------
(* Replication                                                             *)

Extend(m, entry) ==
    /\ Len(log[m]) < MaxLog
    /\ log' = [log EXCEPT ![m] = Append(@, entry)]
    /\ led' = [led EXCEPT ![term[m]].log = Append(@, entry)]
    /\ UNCHANGED <<role, term, vote, commit, pre, transfers, crashes>>
    /\ FinishStep(m)

Propose(m) == role[m] = "leader" /\ Extend(m, Command(term[m]))

(* Enter the joint configuration. LeaveJoint then drops the old voters. *)
ChangeMembership(m, new) ==
    LET config == Config(log[m]) IN
    /\ role[m] = "leader"
    /\ config.outgoing = {} /\ config.voters # new
    /\ LastChange(log[m]) <= commit[m]
    /\ commit[m] > 0 /\ log[m][commit[m]].term = term[m]
    /\ Extend(m, Change(term[m], new, IF Bug = "no joint configuration" THEN {} ELSE config.voters))

LeaveJoint(m) ==
    LET config == Config(log[m]) IN
    /\ role[m] = "leader"
    /\ config.outgoing # {}
    /\ LastChange(log[m]) <= commit[m]
    /\ Extend(m, Change(term[m], config.voters, {}))

(* Accept the leader's next entry and discard conflicting entries. *)
Follow(m, t, l, c) ==
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ vote' = [vote EXCEPT ![m] = IF t > term[m] THEN Nil ELSE @]
    /\ term' = [term EXCEPT ![m] = t]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ log' = [log EXCEPT ![m] = l]
    /\ commit' = [commit EXCEPT ![m] = c]

MayFollow(m, t) ==
    /\ led[t].elections > 0
    /\ t >= term[m]
    /\ ~(t = term[m] /\ role[m] = "leader")
    /\ Reachable(m) /\ Reachable(led[t].by)

HandleAppendEntries(m, t) ==
    /\ MayFollow(m, t)
    /\ LET matched == MatchLen(log[m], led[t].log) IN
        \* A member stops rather than overwrite what it knows to be committed: flurm/raft/rollback.py.
        /\ Damage # "rollback" \/ matched >= commit[m] \/ Bug = "a follower overwrites committed entries"
        /\ \/ /\ matched < Len(led[t].log)
              /\ Follow(m, t, Prefix(led[t].log, matched + 1), commit[m])
           \/ /\ Bug = "a follower truncates matching entries" /\ matched > 1 /\ matched = Len(log[m])
              /\ Follow(m, t, Prefix(led[t].log, matched - 1), commit[m])
           \/ /\ matched = Len(led[t].log)   \* a heartbeat
              /\ (t > term[m] \/ role[m] # "follower")
              /\ Follow(m, t, log[m], commit[m])
    /\ UNCHANGED <<led, transfers, crashes>>
    /\ FinishStep(m)

(* Adopt the leader's commit index, up to the last matching entry. *)
LearnCommit(m, t) ==
    /\ m \in Appliers
    /\ MayFollow(m, t)
    /\ LET known == Min(led[t].commit, IF Bug = "a follower commits unmatched entries" THEN Len(log[m])
                                       ELSE MatchLen(log[m], led[t].log)) IN
        /\ known > commit[m]
        /\ Follow(m, t, log[m], known)
    /\ UNCHANGED <<led, transfers, crashes>>
    /\ FinishStep(m)

QuorumAcked(m, n) == IsQuorum({v \in Members : acks[term[m]][v] >= n}, Config(log[m]))

(* A leader commits by counting replicas only for entries of its term. *)
AdvanceCommit(m, n) ==
    /\ role[m] = "leader"
    /\ n > commit[m] /\ n <= Len(log[m])
    /\ log[m][n].term = term[m] \/ Bug = "commit an old term"
    /\ QuorumAcked(m, n)
    /\ commit' = [commit EXCEPT ![m] = n]
    /\ led' = [led EXCEPT ![term[m]].commit = n]
    /\ UNCHANGED <<role, term, vote, log, disk, pre, requests, grants, acks, transfers, crashes>>

(* A leader removed from the voters steps down once that is committed. *)
StepDown(m) ==
    /\ role[m] = "leader"
    /\ LastChange(log[m]) <= commit[m]
    /\ ~IsVoter(m)
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ UNCHANGED <<term, vote, log, commit, disk, pre, sent, crashes>>

(* Leadership transfer: send TimeoutNow to a fully caught-up voter. *)
Transfer(m, other) ==
    /\ PreVote
    /\ role[m] = "leader" /\ other # m
    /\ Reachable(m) /\ Reachable(other)
    /\ other \in Config(log[m]).voters
    /\ acks[term[m]][other] = Len(log[m])
    /\ <<term[m], other>> \notin transfers
    /\ transfers' = transfers \cup {<<term[m], other>>}
    /\ UNCHANGED <<memory, disk, pre, requests, grants, led, acks, crashes>>

-----------------------------------------------------------------------------
(* Lost storage: flurm/raft/joining.py. The member's earlier votes and     *)
(* acknowledgements stay in the network and may still be counted.          *)

Wipe(m) ==
    /\ m \in Wipeable /\ Damage = "wipe"
    /\ crashes < MaxCrashes
    /\ crashes' = crashes + 1
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ term' = [term EXCEPT ![m] = 0] /\ dterm' = [dterm EXCEPT ![m] = 0]
    /\ vote' = [vote EXCEPT ![m] = Nil] /\ dvote' = [dvote EXCEPT ![m] = Nil]
    /\ log' = [log EXCEPT ![m] = <<>>] /\ dlog' = [dlog EXCEPT ![m] = <<>>]
    /\ commit' = [commit EXCEPT ![m] = 0]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ joining' = [joining EXCEPT ![m] = IF Bug = "a wiped member votes" THEN NotJoining ELSE StartsJoining]
    /\ UNCHANGED sent

(* The member restarts with its term, its vote and n of its entries.       *)
RestartWith(m, n) ==
    /\ m \in Wipeable /\ n \in 0..Len(dlog[m]) - 1
    /\ crashes < MaxCrashes
    /\ crashes' = crashes + 1
    /\ role' = [role EXCEPT ![m] = "follower"]
    /\ term' = [term EXCEPT ![m] = dterm[m]]
    /\ vote' = [vote EXCEPT ![m] = dvote[m]]
    /\ log' = [log EXCEPT ![m] = Prefix(dlog[m], n)] /\ dlog' = [dlog EXCEPT ![m] = Prefix(@, n)]
    /\ commit' = [commit EXCEPT ![m] = 0]
    /\ pre' = [pre EXCEPT ![m] = {}]
    /\ UNCHANGED <<dterm, dvote, sent>>

(* The last entry is unreadable: flurm/storage/lost_tail.py.               *)
DamageTail(m) ==
    /\ Damage = "tail" /\ dlog[m] # <<>> /\ ~joining[m].active
    /\ RestartWith(m, Len(dlog[m]) - 1)
    /\ joining' = [joining EXCEPT ![m] =
           IF Bug = "a damaged tail keeps the vote" THEN NotJoining
           ELSE [StartsJoining EXCEPT !.lostTerm = dterm[m], !.lostIndex = Len(dlog[m])]]

(* No running peer knows better, so a leader may lack committed entries.   *)
RollBack(m) == Damage = "rollback" /\ (\E n \in 0..MaxLog : RestartWith(m, n)) /\ UNCHANGED joining

(* The member votes for a candidate whose log reaches the lost entry.      *)
VoteAfterDamage(m, request) ==
    /\ joining[m].lostTerm > 0
    /\ \/ request.lastTerm > joining[m].lostTerm
       \/ request.lastTerm = joining[m].lostTerm /\ request.lastIndex >= joining[m].lostIndex
       \/ Bug = "a damaged member compares only what it can read"
    /\ HandleRequestVote(m, request)
    /\ UNCHANGED joining

(* A probe's reply gives a peer's term and, from a leader, its last index. *)
Probe(m, other) ==
    /\ other # m /\ Reachable(m) /\ Reachable(other)
    /\ LET probed == [joining[m] EXCEPT !.replied = @ \cup {other}] IN
       joining' = [joining EXCEPT ![m] =
           IF role[other] = "leader" /\ term[other] > probed.term
           THEN [probed EXCEPT !.term = term[other], !.index = Len(log[other])] ELSE probed]
    /\ IF term[other] > term[m] THEN LearnTerm(m, other) ELSE UNCHANGED <<memory, disk, pre, sent, crashes>>

LeaderIsConfirmed(m) ==
    /\ term[m] > 0 /\ joining[m].term = term[m]
    /\ \/ AllVoters(Config(Prefix(led[term[m]].log, joining[m].index))) \subseteq joining[m].replied \cup {m}
       \/ joining[m].lostTerm > 0
       \/ Bug = "a wiped member follows any leader"

CatchUp(m) == LeaderIsConfirmed(m) /\ HandleAppendEntries(m, term[m]) /\ UNCHANGED joining

(* The member regains its vote, but not for the current term.              *)
Rejoin(m) ==
    /\ LeaderIsConfirmed(m)
    /\ MatchLen(dlog[m], led[term[m]].log) >=
           IF Bug = "catch up to the commit index only" THEN led[term[m]].commit ELSE joining[m].index
    /\ joining' = [joining EXCEPT ![m] = NotJoining]
    /\ vote' = [vote EXCEPT ![m] = IF @ = Nil THEN led[term[m]].by ELSE @]
    /\ UNCHANGED <<role, term, log, commit, pre, led, transfers, crashes>>
    /\ Persist(m)

JoiningStep(m) ==
    \/ \E other \in Members : Probe(m, other)
    \/ \E request \in requests : VoteAfterDamage(m, request)
    \/ CatchUp(m) \/ Rejoin(m) \/ (Sync(m) /\ UNCHANGED joining)

-----------------------------------------------------------------------------
VotingStep(m) ==
    \/ RequestPreVote(m) \/ Campaign(m) \/ BecomeLeader(m) \/ Sync(m)
    \/ \E other \in Members : GrantPreVote(m, other) \/ LearnTerm(m, other) \/ Transfer(m, other)
    \/ \E request \in requests : HandleRequestVote(m, request)
    \/ LeaveJoint(m) \/ StepDown(m)
    \/ \E t \in Terms : HandleAppendEntries(m, t) \/ LearnCommit(m, t)
    \/ \E n \in 1..MaxLog : AdvanceCommit(m, n)

Step(m) == IF joining[m].active THEN JoiningStep(m) ELSE VotingStep(m) /\ UNCHANGED joining

ClientRequest(m) == (Propose(m) \/ \E new \in Targets : ChangeMembership(m, new)) /\ UNCHANGED joining

Next == \E m \in Members : Step(m) \/ ClientRequest(m) \/ Crash(m) \/ Wipe(m) \/ DamageTail(m) \/ RollBack(m)
Spec == Init /\ [][Next]_vars
LiveSpec == Init /\ [][\E m \in Members : Step(m) \/ Crash(m)]_vars /\ \A m \in Members : WF_vars(Step(m))

-----------------------------------------------------------------------------
TypeOK ==
    /\ role \in [Members -> {"follower", "precandidate", "candidate", "leader"}]
    /\ term \in [Members -> 0..MaxTerm] /\ dterm \in [Members -> 0..MaxTerm]
    /\ vote \in [Members -> Members \cup {Nil}] /\ dvote \in [Members -> Members \cup {Nil}]
    /\ \A m \in Members : Len(log[m]) <= MaxLog /\ Len(dlog[m]) <= MaxLog /\ commit[m] <= MaxLog
    /\ crashes \in 0..MaxCrashes

(* At most one election succeeds in each term. *)
ElectionSafety ==
    /\ \A t \in Terms : led[t].elections <= 1
    /\ \A a, b \in Members : role[a] = "leader" /\ role[b] = "leader" /\ term[a] = term[b] => a = b

(* Logs that share an entry's index and term are identical up to it. *)
LogMatching ==
    \A a, b \in Members : \A i \in 1..Min(Len(log[a]), Len(log[b])) :
        log[a][i].term = log[b][i].term => Prefix(log[a], i) = Prefix(log[b], i)

(* A committed entry is in the log of every later leader. *)
LeaderCompleteness ==
    \A t \in Terms : \A later \in t + 1..MaxTerm :
        led[later].elections > 0 =>
            /\ Len(led[later].log) >= led[t].commit
            /\ Prefix(led[later].log, led[t].commit) = Prefix(led[t].log, led[t].commit)

(* No two members apply different entries at the same index. *)
StateMachineSafety ==
    \A m \in Members : commit[m] <= Len(log[m]) /\ \A t \in Terms :
        LET both == Min(commit[m], led[t].commit) IN Prefix(log[m], both) = Prefix(led[t].log, both)

(* Committed entries are on the disks of a majority. A member that lost    *)
(* its disk still counts as long as it does not vote.                      *)
CommittedIsDurable ==
    \A m \in Members : role[m] = "leader" /\ commit[m] > 0 =>
        Majority({v \in Members : Len(dlog[v]) >= commit[m]
                                  /\ Prefix(dlog[v], commit[m]) = Prefix(log[m], commit[m])}
                     \cup {v \in Members : joining[v].active},
                 Config(Prefix(log[m], commit[m])).voters)

(* Even after another member's disk was rolled back, a member keeps the    *)
(* entries that it knows to be committed.                                  *)
CommittedIsKept ==
    [][\A m \in Members \ Wipeable :
          Len(log'[m]) >= commit[m] /\ Prefix(log'[m], commit[m]) = Prefix(log[m], commit[m])]_vars

(* With pre-vote, a partitioned member never increases its term. *)
IsolatedMemberKeepsTerm == PreVote => \A m \in Isolated : term[m] = 0

-----------------------------------------------------------------------------
(* Once crashes stop, there is eventually a stable leader and every member *)
(* learns the commit index.                                                *)
LeaderEventuallyElected == <>[](\E m \in Members : role[m] = "leader" /\ commit[m] >= 1)
AllMembersCatchUp == <>[](\A a, b \in Members : commit[a] = commit[b] /\ commit[a] >= 1)
=============================================================================
