/* One partition on three brokers, with min.insync.replicas=2: its ISR, eligible leader replicas
 * (ELR), elections and start numbers. Each action names its code, below replication/.
 *
 * The model has no time. Any process can pause for any number of steps, which also stands for a
 * broker that is down, a broken link and a lagging ZooKeeper server. Any follower can count as
 * lagging, any number of times. FAULTS bounds all other failures, and RECORDS the writes.
 *
 * It simplifies the code in these ways:
 *
 * - The controller has no memory. Its writes are conditional on the state's version, so they act on
 *   the stored state. It can miss a whole restart, as it does when the controller changes too.
 * - A request between brokers arrives at once or never. The fetches of a replaced process stand for
 *   late ones. LeaderAndIsr has the stored state, and reaches only a registered process.
 * - A leader reads the start numbers only when it starts. Later reads only reject more fetches.
 * - The high watermark does not wait for followers outside the ISR, and is 0 at a new leader.
 * - Only one write of a dead process is on its way at a time.
 * - At most one disk is lost, and the topic syncs, so a complete replica always remains. A start
 *   knows of its loss.
 *
 * Each switch WITHOUT_... removes one rule. test_replication.py has the failure that follows.
 * A trace shows a set as one digit for each broker: 101 has brokers 0 and 2.
 */

#ifndef FAULTS
#define FAULTS 2
#endif
#ifndef RECORDS
#define RECORDS 1
#endif
#define MIN_ISR 2

/* KINDS is the sum of the faults that can occur, such as KILL+EVICTION. */
#define EVICTION 1
#define KILL 2
#define POWER_LOSS 4
#define REPLACEMENT 8
#define HANDOVER 16
#define SECOND_PROCESS 32
#ifndef KINDS
#define KINDS 63
#endif

/* Brokers are numbered from 0, and a set of them is a bit mask. Process N runs broker N, until the
 * process SPARE replaces it. A restart reuses the process's slot. */
#define BROKERS 3
#define NOBODY 3
#define SPARE 3
#define NO_PROCESS 4
#define ALL 7
#define ONLY(b) (1 << (b))
#define HAS(set, b) (((set) >> (b)) & 1)
#define WITHOUT(set, b) ((set) & ~ONLY(b))
#define SIZE(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define DIGITS(set) HAS(set, 0), HAS(set, 1), HAS(set, 2)

/* A process's phase */
#define ABSENT 0                    /* not started yet, or replaced */
#define STARTING 1
#define UNREGISTERED 2
#define REGISTERED 3

/* storage/directories/log_directories.py:DataLoss */
#define NONE 0
#define UNACKNOWLEDGED 1
#define WIPED 2

/* The stage of an ISR write, or NONE */
#define SENT 1
#define LANDED 2

/* Start numbers and the znode's version are only compared, so bits hold the results. */
typedef Process {
    unsigned phase : 2;
    unsigned id : 2;
    bit is_latest;                  /* it has its broker's latest start number */
    bit knows_replacement;          /* it has read a higher number than the replaced process's */
    unsigned loss : 2;              /* which the start has yet to report */
    unsigned end : 2;               /* of the log */
    unsigned leader : 2;
    unsigned epoch : 4;             /* 0 without a role */
    /* From here to remote_end, only at a leader */
    unsigned isr : 3;
    unsigned elr : 3;
    unsigned high_watermark : 2;
    unsigned epoch_start : 2;
    bit is_outdated;                /* another writer has changed the state's version */
    bit has_proposed_replacement;   /* joined_with is higher than the replaced process's number */
    byte remote_end[BROKERS];
    byte log[RECORDS]               /* records are numbered from 1 */
}

/* partitions/isr.py:IsrChange */
typedef Write {
    unsigned stage : 2;
    unsigned isr : 3;
    unsigned elr : 3;
    unsigned checked : 3;           /* the brokers whose start numbers the transaction checks */
    bit is_doomed                   /* its version or one of those numbers is outdated */
}

/* ZooKeeper */
byte leader = 0, epoch = 1, isr = ALL, elr = 0;

Process process[4];
#define ORPHAN 4                /* the write of a dead process */
Write write[5];
byte replaced = NOBODY;

byte faults, records;
byte epoch_of[RECORDS + 1];
byte acknowledged[RECORDS];     /* the record that was below a high watermark at each offset */

hidden byte i, n, each, round, p, q, server, follower, next_isr, next_elr;
hidden byte no_record_is_lost, replicas_agree, no_broker_is_kept_out, goal_is_missed;

#define P process[p]
#define W write[p]
#define PROCESS_OF(b) ((b) == replaced -> SPARE : (b))
#define IS_LIVE(b) (process[PROCESS_OF(b)].phase == REGISTERED)
#define LIVE (IS_LIVE(0) | IS_LIVE(1) << 1 | IS_LIVE(2) << 2)
#define IS_CURRENT(p) (process[p].phase != ABSENT && PROCESS_OF(process[p].id) == p)
#define LEADS(p) (process[p].epoch > 0 && process[p].leader == process[p].id)
#define MAXIMAL(p) (process[p].isr | write[p].isr)
/* Brokers 1 and 2 are interchangeable until the first fault, so that one need not strike both. */
#define MAY_FAIL(kind, x) ((KINDS) & kind && faults < FAULTS && (faults > 0 || x != 2))
/* partitions/isr.py:next_elr */
#define NEXT_ELR(members, complete) (SIZE(members) >= MIN_ISR -> 0 : (complete) & ~(members))

/* The search must reach these events, or it would prove little. GOAL=NAME fails at that one. */
#define ELECTION_FROM_THE_ELR 1
#define RESTART_WITHIN_THE_EPOCH 2
#define REPLACEMENT_ACKNOWLEDGES 3
#ifdef GOAL
#define REACHES(goal, condition) \
    goal_is_missed = GOAL != goal || !(condition); assert(goal_is_missed)
#else
#define REACHES(goal, condition) skip
#endif

/* -- ZooKeeper ------------------------------------------------------------------------------- */

inline clear_write(w) {
    write[w].stage = NONE; write[w].isr = 0; write[w].elr = 0;
    write[w].checked = 0; write[w].is_doomed = false
}

/* A write that can no longer land matters only for the maximal ISR. The rest is dropped. */
inline doom(w) {
    if
    :: w == ORPHAN || !(write[w].isr & ~process[w].isr) -> clear_write(w)
    :: else -> write[w].is_doomed = true; write[w].elr = 0; write[w].checked = 0
    fi
}

/* Writes the state's znode. */
inline store() {
    isr = next_isr; elr = next_elr;
    for (i : 0 .. SPARE) { process[i].is_outdated = LEADS(i) }
    for (i : 0 .. ORPHAN) {
        if
        :: write[i].stage == SENT -> doom(i)
        :: else
        fi
    }
    printf("    stored: leader %d, epoch %d, ISR %d%d%d, ELR %d%d%d\n",
           leader, epoch, DIGITS(isr), DIGITS(elr))
}

/* starts.py:next_start, and its effect on starts.py:require_latest */
inline next_start(b) {
    for (i : 0 .. SPARE) { process[i].is_latest = process[i].is_latest && process[i].id != b }
    for (i : 0 .. ORPHAN) {
        if
        :: HAS(write[i].checked, b) -> doom(i)
        :: else
        fi
    }
}

/* replicas/isr_writer.py:StoreIsrWriter._write */
#define CAN_LAND(w) (write[w].stage == SENT && !write[w].is_doomed)
inline land(w) {
    CAN_LAND(w) ->
    next_isr = write[w].isr; next_elr = write[w].elr;
    if
    :: w == ORPHAN ->
        printf("the write of a dead process lands\n");
        store()
    :: else ->
        printf("the write of process %d lands\n", w);
        write[w].stage = LANDED; write[w].checked = 0;
        store();
        process[w].is_outdated = false
    fi
}

/* -- leaders --------------------------------------------------------------------------------- */

/* partitions/partition.py:Partition.advance_high_watermark */
inline advance(p) {
    n = (SIZE(P.isr) < MIN_ISR -> 0 : P.end);
    for (i : 0 .. BROKERS - 1) {
        if
        :: i != P.id && HAS(MAXIMAL(p) | P.elr, i) ->
            n = (P.remote_end[i] < n -> P.remote_end[i] : n)
        :: else -> P.remote_end[i] = 0      /* to save states: it rejoins only by a fetch */
        fi
    }
    do
    :: P.high_watermark < n ->
        i = P.high_watermark;
        printf("    process %d acknowledges record %d\n", p, P.log[i]);
        replicas_agree = acknowledged[i] == 0 || acknowledged[i] == P.log[i];
        assert(replicas_agree);
        REACHES(REPLACEMENT_ACKNOWLEDGES, p == SPARE && i > 0 && acknowledged[i] == 0);
        acknowledged[i] = P.log[i];
        P.high_watermark++
    :: else -> break
    od;
    skip                        /* a d_step cannot end with a loop */
}

/* partitions/partition.py:Partition.append_as_leader */
inline append(p) {
    LEADS(p) && records < RECORDS ->
    records++;
    printf("process %d appends record %d\n", p, records);
    epoch_of[records] = P.epoch;
    P.log[P.end] = records;
    P.end++
}

/* starts.py:require_latest, for the number of process q */
inline require_latest(w, q) {
    if
    :: q != NO_PROCESS ->
        write[w].checked = write[w].checked | ONLY(process[q].id);
        write[w].is_doomed = write[w].is_doomed || !process[q].is_latest
    :: else
    fi
}

/* partitions/partition.py:Partition._propose. Process `joining` sent the fetch that caught up. */
inline propose(w, members, complete, joining) {
    write[w].stage = SENT; write[w].isr = members; write[w].elr = NEXT_ELR(write[w].isr, complete);
    write[w].is_doomed = process[w].is_outdated;
    printf("    process %d proposes ISR %d%d%d\n", w, DIGITS(write[w].isr));
#ifndef WITHOUT_LEADER_CHECK
    require_latest(w, w);
#endif
#ifndef WITHOUT_JOINING_CHECK
    require_latest(w, joining);
#endif
    if
    :: write[w].is_doomed -> doom(w)
    :: else
    fi
}

/* partitions/partition.py:Partition.shrink_isr */
inline shrink(p, lagging) {
    LEADS(p) && W.stage == NONE && !P.is_outdated &&
        (lagging -> (P.isr & lagging) == lagging : P.elr && SIZE(P.isr) >= MIN_ISR) ->
    printf("process %d checks for lagging followers\n", p);
    propose(p, P.isr & ~lagging, P.isr | P.elr, NO_PROCESS)
}

/* partitions/partition.py:Partition.isr_written */
#define CAN_CONFIRM (W.stage == LANDED)
inline confirm(p) {
    CAN_CONFIRM ->
    printf("process %d learns that its write has landed\n", p);
    P.isr = W.isr; P.elr = W.elr;
    clear_write(p);
    advance(p)
}

/* partitions/isr.py:Isr.assign, partitions/isr.py:Isr.adopt */
inline take_stored_isr(p) {
    P.isr = isr; P.elr = elr;
    clear_write(p);
    P.is_outdated = false;
    advance(p)
}

/* replicas/isr_writer.py:StoreIsrWriter._resolve_conflict and
 * partitions/partition.py:Partition.isr_rejected, also for a write that has landed, lost its
 * response and was sent again. In a later epoch, the change stays pending. */
#ifdef WITHOUT_KEEPING_PENDING
#define MAY_DISCARD true
#else
#define MAY_DISCARD (P.epoch == epoch)
#endif
#define CAN_REJECT ((W.is_doomed || W.stage == LANDED && P.is_outdated) && MAY_DISCARD)
inline reject(p) {
    CAN_REJECT ->
    printf("process %d learns that its write was rejected\n", p);
    if
    :: P.epoch == epoch -> take_stored_isr(p)
    :: else -> clear_write(p); advance(p)
    fi
}

inline forget_role(p) {
    P.leader = NOBODY; P.epoch = 0;
    P.isr = 0; P.elr = 0; P.high_watermark = 0; P.epoch_start = 0;
    P.has_proposed_replacement = false;
    for (i : 0 .. BROKERS - 1) { P.remote_end[i] = 0 }
    clear_write(p);
    P.is_outdated = false
}

/* replicas/replica_manager.py:ReplicaManager.begin_epoch and
 * partitions/partition.py:Partition.become_leader */
#define CAN_LEAD (P.phase == REGISTERED && P.epoch < epoch && leader == P.id)
inline lead(p) {
    CAN_LEAD ->
    printf("process %d leads in epoch %d\n", p, epoch);
    REACHES(RESTART_WITHIN_THE_EPOCH, epoch == 1 && acknowledged[0]);
    for (i : 0 .. BROKERS - 1) { P.remote_end[i] = (epoch > P.epoch + 1 -> 0 : P.remote_end[i]) }
    P.leader = leader; P.epoch = epoch; P.epoch_start = P.end;
    take_stored_isr(p)
}

/* replicas/replica_manager.py:ReplicaManager.resign_superseded */
inline resign(p) {
    LEADS(p) && P.epoch < epoch ->
    printf("process %d resigns\n", p);
    forget_role(p)
}

/* replicas/isr_manager.py:IsrManager.accept and
 * replicas/isr_manager.py:IsrManager._adopt_stored_state */
#define CAN_ACCEPT (LEADS(p) && P.epoch == epoch && P.is_outdated)
inline accept(p) {
    CAN_ACCEPT ->
    printf("process %d adopts the stored ISR\n", p);
    take_stored_isr(p)
}

/* -- followers ------------------------------------------------------------------------------- */

/* The process that serves follower p. partitions/partition.py:Partition.require_leader */
#define SERVER (P.leader == replaced && process[SPARE].epoch == P.epoch -> SPARE : P.leader)
#define L process[SERVER]
#define IS_SERVED (P.epoch > 0 && P.leader != NOBODY && P.leader != P.id && L.epoch == P.epoch)
/* starts.py:FollowerStarts.check_unconfirmed */
#define MAY_FETCH (IS_SERVED && !(p == replaced && L.knows_replacement))

inline truncate(p, offset) {
    do
    :: P.end > offset -> P.end--; P.log[P.end] = 0
    :: else -> break
    od;
    skip
}

/* replicas/replica_manager.py:ReplicaManager.begin_epoch, and fetching/reconciliation.py:truncation
 * until it is done, which compares only epochs. Between the two, a follower does nothing. */
#define LEADER process[PROCESS_OF(leader)]
#define CAN_FOLLOW (P.phase == REGISTERED && P.epoch < epoch && leader != P.id && \
    leader != NOBODY && LEADER.epoch == epoch)
inline follow(p) {
    CAN_FOLLOW ->
    forget_role(p);
    P.leader = leader; P.epoch = epoch;
    n = 0;
    do
    :: n < P.end && n < L.end && epoch_of[P.log[n]] == epoch_of[L.log[n]] -> n++
    :: else -> break
    od;
    printf("process %d follows in epoch %d, and truncates %d records\n", p, epoch, P.end - n);
    truncate(p, n)
}

/* storage/log/log.py:Log.append_as_follower */
#define CAN_COPY (MAY_FETCH && P.end < L.end)
inline copy(p) {
    CAN_COPY ->
    printf("process %d copies record %d\n", p, L.log[P.end]);
    P.log[P.end] = L.log[P.end];
    P.end++
}

/* partitions/partition.py:Partition.ignores_fetch */
#if defined(WITHOUT_JOINED_WITH)
#define PROTECTED 0
#elif defined(WITHOUT_PROTECTING_THE_ELR)
#define PROTECTED MAXIMAL(SERVER)
#else
#define PROTECTED (MAXIMAL(SERVER) | (SIZE(L.isr) < MIN_ISR -> 0 : L.elr))
#endif
#define IS_IGNORED (p == replaced && L.has_proposed_replacement && HAS(PROTECTED, P.id))

/* replicas/replica_manager.py:ReplicaManager.follower_fetched and
 * replicas/isr_manager.py:IsrManager.check_follower */
#define CAN_FETCH (MAY_FETCH && !IS_IGNORED && P.end <= L.end)
inline fetch(p) {
    CAN_FETCH ->
    printf("process %d fetches from offset %d\n", p, P.end);
    for (i : 0 .. RECORDS - 1) {
        replicas_agree = i >= P.end || P.log[i] == L.log[i];
        assert(replicas_agree)
    }
    server = SERVER; follower = P.id;
    L.remote_end[follower] = P.end;
    advance(server);
    if
    :: write[server].stage != NONE
    :: else ->
        if
        /* partitions/partition.py:Partition.should_join_isr and
         * partitions/partition.py:Partition.expand_isr */
        :: !HAS(L.isr, follower) && P.end >= L.high_watermark && P.end >= L.epoch_start ->
            L.has_proposed_replacement = (
                follower == replaced -> p == SPARE : L.has_proposed_replacement);
            L.remote_end[follower] = P.end;
            propose(server, L.isr | ONLY(follower), L.elr, p)
        /* partitions/partition.py:Partition.has_lost_records */
        :: HAS(L.isr | L.elr, follower) && P.end < L.high_watermark ->
            propose(server, WITHOUT(L.isr, follower), WITHOUT(L.elr, follower), NO_PROCESS)
        :: else
        fi
    fi
}

/* Processes exchange messages only within an epoch, and the writes of an ended epoch fail. So any
 * step in an ended epoch could as well have come before its end, and the search can leave it out.
 * With STALE_LEADERS it does not, at the cost of many more states. */
inline end_epoch() {
    epoch++;
#ifndef STALE_LEADERS
    for (q : 0 .. SPARE) {
        if
        :: !LEADS(q) || process[q].id != leader -> forget_role(q)
        :: else
        fi;
        /* The replaced process can get no new role, so nothing about it matters any more. */
        process[q].knows_replacement = false; process[q].has_proposed_replacement = false
    }
    if
    :: replaced != NOBODY -> forget_role(replaced); truncate(replaced, 0)
    :: else
    fi
#endif
}

/* -- the controller -------------------------------------------------------------------------- */

/* controller/active.py:_next_state, for next_isr */
#define CONTROLLERS_ELR (SIZE(next_isr) < MIN_ISR -> (isr | elr) & ~next_isr : elr & ~next_isr)
inline decide(new_leader) {
    next_elr = CONTROLLERS_ELR;
    leader = new_leader;
    end_epoch();
    store()
}

/* controller/elections.py:elect_offline, for any order of the replicas */
#define CAN_ELECT(b) (!HAS(LIVE, leader) && HAS(LIVE & (isr & LIVE -> isr : elr), b))
inline elect(b) {
    CAN_ELECT(b) ->
    printf("the controller elects broker %d\n", b);
    REACHES(ELECTION_FROM_THE_ELR, HAS(elr, b) && acknowledged[0]);
    next_isr = (HAS(isr, b) -> isr & LIVE : ONLY(b));
    decide(b)
}

/* controller/leadership.py:LeaderElector.remove_from_isr */
inline drop(b) {
    b < BROKERS && !IS_LIVE(b) && (b == leader || HAS(isr, b) && isr & LIVE) ->
    printf("the controller drops broker %d\n", b);
    next_isr = (isr & LIVE -> WITHOUT(isr, b) : isr);
    decide((b == leader -> NOBODY : leader))
}

/* The same, within the epoch. controller/event_handlers.py:EventHandlers.shut_down_broker */
inline drop_for_shutdown(b) {
    MAY_FAIL(HANDOVER, b) && HAS(LIVE & isr, leader) && HAS(LIVE & isr, b) && b != leader ->
    faults++;
    printf("the controller drops broker %d for its shutdown\n", b);
    next_isr = WITHOUT(isr, b);
    next_elr = CONTROLLERS_ELR;
    store()
}

/* controller/elections.py:elect_preferred and
 * controller/leadership.py:LeaderElector.bump_leader_epoch */
inline prefer(b) {
    MAY_FAIL(HANDOVER, b) && HAS(LIVE, leader) && HAS(LIVE & isr, b) ->
    faults++;
    printf("the controller prefers broker %d\n", b);
    next_isr = isr;
    decide(b)
}

/* -- processes ------------------------------------------------------------------------------- */

/* membership/eviction.py:challenge, or an expired session. The process runs on. */
inline evict(p) {
    MAY_FAIL(EVICTION, p) && P.phase == REGISTERED ->
    faults++;
    printf("process %d is evicted\n", p);
    P.phase = UNREGISTERED
}

/* broker/cluster/membership.py:Membership.claim_id, after the old registration has gone */
inline claim_id(p) {
    next_start(P.id);
    P.is_latest = true;
#ifndef WITHOUT_LOADING_STARTS  /* starts.py:FollowerStarts.load */
    P.knows_replacement = replaced != NOBODY && leader == P.id;    /* or it never matters */
#endif
    P.phase = (P.loss == NONE -> UNREGISTERED : STARTING)
}

/* broker/cluster/failure_detector.py:FailureDetector.evict_predecessor. The old session lives on,
 * and with it the write that is on its way. Until its successor takes a number, a dead process
 * looks like a paused one, so its end and the new start are one step. */
inline restart(p) {
    if
    :: CAN_LAND(p) ->
        write[ORPHAN].stage = SENT; write[ORPHAN].isr = W.isr; write[ORPHAN].elr = W.elr;
        write[ORPHAN].checked = W.checked
    :: else
    fi;
    forget_role(p);
    claim_id(p)
}

inline kill(p) {
    MAY_FAIL(KILL, p) && IS_CURRENT(p) ->
    faults++;
    printf("process %d is killed and restarted\n", p);
    restart(p)
}

/* In a topic that syncs, a record is on disk before anybody counts it as stored. */
#define IS_COUNTED(p, b) (P.end <= process[0].remote_end[b] || P.end <= process[1].remote_end[b] \
    || P.end <= process[2].remote_end[b] || P.end <= process[SPARE].remote_end[b] \
    || P.log[P.end - 1] == acknowledged[P.end - 1])
inline lose_power(p, lost) {
    MAY_FAIL(POWER_LOSS, p) && IS_CURRENT(p) && (lost == 0 || P.end > 0 && !IS_COUNTED(p, P.id)) ->
    faults++;
    printf("process %d loses power and %d unsynced records\n", p, lost);
    n = P.end - lost;
    truncate(p, n);
    P.loss = (P.loss == NONE -> UNACKNOWLEDGED : P.loss);
    restart(p)
}

/* broker/startup.py:Startup.join_cluster on a machine with an empty disk. The old process may only
 * have hung. NO_WRITE_IS_LATE and THE_REPLACED_IS_DEAD each rule out one way to a loss. */
#ifdef NO_WRITE_IS_LATE
#define MAY_REPLACE (write[0].stage != SENT && write[1].stage != SENT && write[2].stage != SENT)
#else
#define MAY_REPLACE true
#endif
inline replace(p) {
    MAY_FAIL(REPLACEMENT, p) && replaced == NOBODY && p != SPARE && MAY_REPLACE ->
    faults++;
    printf("process %d replaces process %d, with an empty disk\n", SPARE, p);
    replaced = p;
    P.phase = ABSENT; P.loss = NONE;
#ifdef THE_REPLACED_IS_DEAD
    forget_role(p);
#endif
    process[SPARE].id = p; process[SPARE].loss = WIPED;
    claim_id(SPARE)
}

/* starts.py:next_start, by a second process that was started by mistake and is stopped again */
inline start_twice(p) {
    MAY_FAIL(SECOND_PROCESS, p) && IS_CURRENT(p) ->
    faults++;
    printf("a second process takes a number of broker %d\n", P.id);
#ifndef WITHOUT_REQUIRING_UNREGISTERED
    P.phase = (P.phase == REGISTERED -> UNREGISTERED : P.phase);    /* it had to be evicted */
#endif
    next_start(P.id);
    skip
}

/* stale_disks/unclean_start.py:state_after_loss */
#define CAN_LEAVE_ISR (P.phase == STARTING)
inline leave_isr(p) {
    CAN_LEAVE_ISR ->
    printf("process %d reports its loss\n", p);
    next_isr = isr; next_elr = elr;
    if
    :: (isr | elr) == ONLY(P.id) ->
        no_record_is_lost = P.loss == UNACKNOWLEDGED;
        assert(no_record_is_lost)
    :: (isr | elr) != ONLY(P.id) && HAS((P.loss == UNACKNOWLEDGED -> isr : isr | elr), P.id) ->
        next_isr = WITHOUT(isr, P.id); next_elr = WITHOUT(elr, P.id);
        if
        :: next_isr == 0 -> next_isr = next_elr; next_elr = 0
        :: else
        fi;
        next_elr = next_elr | (P.loss == UNACKNOWLEDGED -> ONLY(P.id) : 0)
    :: else
    fi;
    if
#ifdef WITHOUT_NEW_EPOCH
    :: leader == P.id
#else
    :: leader == P.id -> leader = NOBODY; end_epoch(); store()
#endif
    :: leader != P.id && (next_isr != isr || next_elr != elr) -> store()
    :: else
    fi;
    P.loss = NONE; P.phase = UNREGISTERED
}

/* membership/registration.py:register. A process with an outdated number exits. If it was not
 * replaced, it is started again. */
#define CAN_REGISTER (P.phase == UNREGISTERED)
inline register(p) {
    CAN_REGISTER ->
    if
    :: P.is_latest -> printf("process %d registers\n", p); P.phase = REGISTERED
    :: else -> printf("process %d exits and is restarted\n", p); restart(p)
    fi
}

/* -- properties ------------------------------------------------------------------------------ */

/* Every replica that may be elected has every acknowledged record, unless it has yet to report a
 * loss. With ONLY_THE_LEADER, the search goes on until such a replica leads. */
#ifdef ONLY_THE_LEADER
#define MUST_BE_COMPLETE(b) (b == leader)
#else
#define MUST_BE_COMPLETE(b) HAS(isr | elr, b)
#endif
inline check_records() {
    for (each : 0 .. BROKERS - 1) {
        n = PROCESS_OF(each);
        for (i : 0 .. RECORDS - 1) {
            no_record_is_lost = !MUST_BE_COMPLETE(each) || process[n].loss == WIPED ||
                acknowledged[i] == 0 || acknowledged[i] == process[n].log[i];
            assert(no_record_is_lost)
        }
    }
}

/* With HEAL: from every state, a few rounds without failures bring all brokers into the ISR of a
 * leader that has acknowledged its whole log. This also catches endless retries. */
#define TRY(is_enabled, action) if :: is_enabled -> action :: else fi
#define IS_HEALTHY (LIVE == ALL && isr == ALL && leader != NOBODY && LEADER.epoch == epoch \
    && LEADER.isr == ALL && LEADER.high_watermark == LEADER.end)
#define ROUNDS 12
inline heal() {
    printf("the failures end\n");
    round = 0;
    do
    :: round < ROUNDS && !IS_HEALTHY ->
        for (each : 0 .. BROKERS - 1) {
            p = PROCESS_OF(each);
            TRY(CAN_LEAVE_ISR, leave_isr(p));
            TRY(CAN_REGISTER, register(p));
            TRY(CAN_ELECT(each), elect(each));
            TRY(CAN_LEAD, lead(p));
            TRY(CAN_ACCEPT, accept(p));
            TRY(CAN_LAND(p), land(p));
            TRY(CAN_CONFIRM, confirm(p));
            TRY(CAN_REJECT, reject(p));
            TRY(CAN_FOLLOW, follow(p));
            TRY(CAN_COPY, copy(p));
            TRY(CAN_FETCH, fetch(p))
        }
        round++
    :: else -> break
    od;
    no_broker_is_kept_out = IS_HEALTHY;
    assert(no_broker_is_kept_out)
}

/* -- the schedule: any action that is enabled can be the next -------------------------------- */

#define NEXT(steps) ONLY((process[me].id + steps) % BROKERS)

proctype machine(byte me) {
    do
    :: d_step { append(me) }
    :: d_step { follow(me) }
    :: d_step { copy(me) }
    :: d_step { fetch(me) }
    :: d_step { shrink(me, 0) }
    :: d_step { shrink(me, NEXT(1)) }
    :: d_step { shrink(me, NEXT(2)) }
    :: d_step { shrink(me, (NEXT(1) | NEXT(2))) }
    :: d_step { land(me) }
    :: d_step { confirm(me) }
    :: d_step { reject(me) }
    :: d_step { lead(me) }
#ifdef STALE_LEADERS
    :: d_step { resign(me) }
#endif
    :: d_step { accept(me) }
    :: d_step { leave_isr(me) }
    :: d_step { register(me) }
    /* The controller, about this broker */
    :: d_step { elect(me) }
    :: d_step { drop(me) }
    /* Faults */
    :: d_step { evict(me) }
    :: d_step { kill(me) }
    :: d_step { lose_power(me, 0) }
    :: d_step { lose_power(me, 1) }
    :: d_step { replace(me) }
    :: d_step { start_twice(me) }
    :: d_step { drop_for_shutdown(me) }
    :: d_step { prefer(me) }
    od
}

proctype observer() {
    do
    :: d_step { check_records(); skip }
#ifdef HEAL
    :: d_step { heal() }
#endif
    od
}

init {
    d_step {
        for (i : 0 .. BROKERS - 1) {
            process[i].id = i; process[i].phase = REGISTERED;
            process[i].epoch = 1; process[i].is_latest = true
        }
        process[leader].isr = ALL
    }
    /* The search tries the last process first, so a trace ends at its first violation. */
    atomic { run machine(0); run machine(1); run machine(2); run machine(SPARE); run observer() }
    do
    :: d_step { land(ORPHAN) }
    od
}
